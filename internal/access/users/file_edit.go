package users

import "github.com/millrace-mq/millrace/internal/access/editfile"

// Edit atomically edits a password file with the change callback. Concurrent edits, including
// edits by other processes, are serialized. A missing file is created with mode 0600 and the owner
// of its directory. If the callback or any other step fails, the file is not modified.
func Edit(path string, change func(*File) error) error {
	return editfile.Replace(path, func(old []byte) ([]byte, error) {
		if err := checkPlain(path); err != nil {
			return nil, err
		}
		text := string(old)
		f := userFile(text)
		if err := change(f); err != nil {
			return nil, err
		}
		return []byte(Compact(text, f.Changes())), nil
	})
}

// Merge performs a three-way merge of password files and returns the merged contents. Each
// argument holds the contents of one file: "base" is the original, "mine" is an edited copy of it,
// and "text" is the file to merge into. Each user that the edit added, changed or removed is also
// added, changed or removed in the merged file.
func Merge(base, mine, text string) string {
	was, is := userFile(base), userFile(mine)
	var changes []string
	for u := range is.Users(Query{}) {
		if old := was.Find(u.Name); old == nil || old.String() != u.String() {
			changes = append(changes, setRecord+u.String())
		}
	}
	for u := range was.Users(Query{}) {
		if is.Find(u.Name) == nil {
			changes = append(changes, removeRecord+u.Name)
		}
	}
	return Compact(text, changes...)
}

package users

import (
	"github.com/millrace-mq/millrace/internal/access/editfile"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// Edit atomically edits a password file with the change callback. Concurrent edits, including
// edits by other processes, are serialized. A missing file is created with mode 0600 and the owner
// of its directory. If the callback or any other step fails, the file is not modified.
func Edit(path string, change func(*File) error) error {
	return editfile.Replace(path, func(old []byte) ([]byte, error) {
		if err := checkPlain(path); err != nil {
			return nil, err
		}
		text := textfile.Decode(string(old))
		f := userFile(text)
		if err := change(f); err != nil {
			return nil, err
		}
		return []byte(Compact(text, f.Changes())), nil
	})
}

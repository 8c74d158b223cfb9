package access

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// editPatience is how long EditUsers waits for another program that changes the same file.
const editPatience = 10 * time.Second

// EditUsers changes a password file: who reads it meanwhile sees it as it was, or as it is then.
// Programs that do it at the same time wait for each other. A file that does not exist is made, for
// its owner alone, who is that of the folder. After an error, that of change for one, nothing has
// changed.
func EditUsers(path string, change func(*UserFile) error) error {
	return EditFile(path, func(old []byte) ([]byte, error) {
		if err := checkPlain(path); err != nil {
			return nil, err
		}
		f := userFile(old)
		if err := change(f); err != nil || len(f.lines) == 0 {
			return nil, err
		}
		return []byte(f.text()), nil
	})
}

func (f *UserFile) text() string { return strings.Join(f.lines, "\n") + "\n" }

// MergeUsers changes the text of a password file as another was changed, from base to mine: user by
// user.
func MergeUsers(base, mine, text string) string {
	was, is, f := userFile([]byte(base)).byName(), userFile([]byte(mine)).byName(), userFile([]byte(text))
	for name, u := range is {
		if old := was[name]; old == nil || old.String() != u.String() {
			f.put(u)
		}
	}
	for name := range was {
		if is[name] == nil {
			f.Remove(name)
		}
	}
	if len(f.lines) == 0 {
		return ""
	}
	return f.text()
}

// EditFile is the same for any file, by its text.
func EditFile(path string, change func(old []byte) (text []byte, err error)) error {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	mode, owner := fs.FileMode(0o600), filepath.Dir(path)
	if info, err := os.Stat(path); err == nil {
		mode, owner = info.Mode().Perm(), path
	}
	fresh, err := claimFresh(path+".new", mode)
	if err != nil {
		return err
	}
	if err := rewrite(path, fresh, owner, change); err != nil {
		return errors.Join(err, fresh.Close(), os.Remove(fresh.Name()))
	}
	return fresh.Close()
}

// rewrite puts fresh in the place of the file, with what change makes of that.
func rewrite(path string, fresh *os.File, owner string, change func([]byte) ([]byte, error)) error {
	old, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text, err := change(old)
	if err != nil {
		return err
	}
	if err := keepOwner(fresh, owner); err != nil {
		return fmt.Errorf("%s would belong to somebody else: %w", path, err)
	}
	if _, err := fresh.Write(text); err != nil {
		return err
	}
	if err := fresh.Sync(); err != nil {
		return err
	}
	return os.Rename(fresh.Name(), path)
}

// claimFresh makes the file that is to take another's place. That it is there keeps others from
// doing the same.
func claimFresh(name string, mode fs.FileMode) (*os.File, error) {
	for end := time.Now().Add(editPatience); ; time.Sleep(10 * time.Millisecond) {
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
		if err == nil {
			return f, f.Chmod(mode) // whatever the umask
		}
		if !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
		if time.Now().After(end) {
			return nil, fmt.Errorf("%s is there: another program is changing the users, or was interrupted while it did; remove the file then", name)
		}
	}
}

package access

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// User is one line of a password file. The format is Mosquitto's NAME:HASH, optionally followed by
// :GROUP,GROUP, which Mosquitto does not support. The group name "superuser" sets Superuser.
type User struct {
	Name      string
	Hash      PasswordHash
	Groups    []string
	Superuser bool

	clientID string // the only client ID that the user may connect with; "" allows any
	disabled bool   // the user may not connect, whichever method authenticates it
}

const superuser = "superuser"

// String returns the user's line in a password file.
func (u *User) String() string {
	groups := u.Groups
	if u.Superuser {
		groups = append([]string{superuser}, groups...)
	}
	line := u.Name + ":" + string(u.Hash)
	if len(groups) > 0 {
		line += ":" + strings.Join(groups, ",")
	}
	return line
}

// Check validates the user's name, groups and password hash.
func (u *User) Check() error {
	if err := checkName(u.Name); err != nil {
		return fmt.Errorf("invalid username %q: %w", u.Name, err)
	}
	for _, g := range u.Groups {
		if err := checkName(g); err != nil || strings.Contains(g, ",") {
			return fmt.Errorf("invalid group name %q: must follow the same rules as a username, and must not contain colons or commas", g)
		}
	}
	if err := u.Hash.Check(); err != nil {
		return fmt.Errorf("user %s: %w", u.Name, err)
	}
	return nil
}

func checkName(name string) error {
	switch {
	case name == "":
		return errors.New("must not be empty")
	case len(name) > 1024:
		return errors.New("must not be longer than 1024 bytes")
	case !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl):
		return errors.New("must be valid UTF-8 without control characters")
	case strings.Contains(name, ":"), name[0] == '#', strings.TrimSpace(name) != name:
		return errors.New("must not contain a colon, begin with #, or begin or end with whitespace")
	}
	return nil
}

// parseUser parses one line of a password file. It returns nil for a blank line or a comment.
func parseUser(line string) (*User, error) {
	line = strings.TrimSpace(line)
	if line == "" || line[0] == '#' {
		return nil, nil
	}
	fields := strings.Split(line, ":")
	if len(fields) < 2 || len(fields) > 3 {
		return nil, errors.New("expected NAME:HASH or NAME:HASH:GROUPS")
	}
	u := &User{Name: strings.TrimSpace(fields[0]), Hash: PasswordHash(strings.TrimSpace(fields[1]))}
	if len(fields) == 3 {
		for g := range strings.SplitSeq(fields[2], ",") {
			if g = strings.TrimSpace(g); g == superuser {
				u.Superuser = true
			} else if g != "" {
				u.Groups = append(u.Groups, g)
			}
		}
	}
	return u, u.Check()
}

// maxLine is the longest line of a password file, in bytes.
const maxLine = 64 << 10

// readUsers returns the users in a password file. The error lists up to 20 invalid lines.
func readUsers(r io.Reader, file string) (map[string]*User, error) {
	users := make(map[string]*User)
	lines := make(map[string]int)
	var errs []error
	s := bufio.NewScanner(r)
	s.Buffer(nil, maxLine)
	for n := 1; s.Scan() && len(errs) < 20; n++ {
		u, err := parseUser(s.Text())
		switch {
		case err != nil:
			errs = append(errs, fmt.Errorf("%s:%d: %w", file, n, err))
		case u == nil:
		case users[u.Name] != nil:
			errs = append(errs, fmt.Errorf("%s:%d: user %s is already defined on line %d", file, n, u.Name, lines[u.Name]))
		default:
			users[u.Name], lines[u.Name] = u, n
		}
	}
	if err := s.Err(); err != nil {
		errs = append(errs, fmt.Errorf("%s: %w", file, err))
	}
	return users, errors.Join(errs...)
}

// UserFile is a password file that is being edited. It preserves comments and lines that it cannot
// parse.
type UserFile struct{ lines []string }

// OpenUsers reads a password file. A missing file is treated as empty.
func OpenUsers(path string) (*UserFile, error) {
	if err := checkPlain(path); err != nil {
		return nil, err
	}
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	return userFile(text), nil
}

// checkPlain returns an error for a dynamic security file, which is not line-based and cannot be
// edited.
func checkPlain(path string) error {
	if isDynamicSecurity(path) {
		return fmt.Errorf("%s: %w", path, errDynamicSecurity)
	}
	return nil
}

func userFile(text []byte) *UserFile {
	if len(text) == 0 {
		return &UserFile{}
	}
	return &UserFile{strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")}
}

// Users returns the valid users in the file, sorted by name.
func (f *UserFile) Users() []*User {
	var all []*User
	for _, line := range f.lines {
		if u, err := parseUser(line); u != nil && err == nil {
			all = append(all, u)
		}
	}
	slices.SortFunc(all, func(a, b *User) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// Find returns the user with the given name, or nil if there is none.
func (f *UserFile) Find(name string) *User {
	if i := f.find(name); i >= 0 {
		if u, err := parseUser(f.lines[i]); err == nil {
			return u
		}
	}
	return nil
}

// find returns the index of the user's line, or -1 if there is none.
func (f *UserFile) find(name string) int {
	return slices.IndexFunc(f.lines, func(line string) bool {
		before, _, ok := strings.Cut(line, ":")
		return ok && strings.TrimSpace(before) == name
	})
}

// Set validates a user and adds it, replacing any user with the same name.
func (f *UserFile) Set(u *User) error {
	if err := u.Check(); err != nil {
		return err
	}
	f.put(u)
	return nil
}

func (f *UserFile) put(u *User) {
	if i := f.find(u.Name); i >= 0 {
		f.lines[i] = u.String()
		return
	}
	f.lines = append(f.lines, u.String())
}

func (f *UserFile) byName() map[string]*User {
	all := make(map[string]*User, len(f.lines))
	for _, u := range f.Users() {
		all[u.Name] = u
	}
	return all
}

// Remove deletes a user and reports whether it existed.
func (f *UserFile) Remove(name string) bool {
	before := len(f.lines)
	for i := f.find(name); i >= 0; i = f.find(name) {
		f.lines = slices.Delete(f.lines, i, i+1)
	}
	return len(f.lines) < before
}

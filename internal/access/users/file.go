package users

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/tidwall/btree/v2"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// User is one line of a password file. The format is Mosquitto's NAME:HASH, optionally followed by
// :GROUP,GROUP and :TENANT, which Mosquitto does not support. The group name "superuser" sets
// Superuser.
type User struct {
	Name      string
	Hash      PasswordHash
	Groups    []string
	Superuser bool
	Tenant    string // a name, AllTenants, or "" to follow the settings

	// Generation counts the changes of the password that close connections, and wraps around.
	// OldHash is set during a rotation. See rotation.go.
	Generation uint16
	OldHash    PasswordHash

	// IsFromFile is true unless the user was created through the admin API.
	IsFromFile bool

	clientID string // the only client ID that the user may connect with; "" allows any
	disabled bool   // the user may not connect, whichever method authenticates it
}

// SuperuserGroup is the group name that marks a superuser.
const SuperuserGroup = "superuser"

// AllTenants is the tenant of a backend, which reaches all tenants by their global names.
const AllTenants = "*"

// UnsetTenant stands for an empty User.Tenant in requests, where an empty value is an error.
const UnsetTenant = "-"

// ClientID returns the only client ID that the user may connect with, or "" if any is allowed.
func (u *User) ClientID() string { return u.clientID }

// IsDisabled reports whether the user may not connect, whichever method authenticates it.
func (u *User) IsDisabled() bool { return u.disabled }

// String returns the user's line in a password file.
func (u *User) String() string {
	groups := u.Groups
	if u.Superuser {
		groups = append([]string{SuperuserGroup}, groups...)
	}
	line := u.Name + ":" + string(u.Hash)
	if u.HasGeneration() {
		return line + ":" + strings.Join(groups, ",") + ":" + u.Tenant + u.formatGeneration()
	}
	if len(groups) > 0 || u.Tenant != "" {
		line += ":" + strings.Join(groups, ",")
	}
	if u.Tenant != "" {
		line += ":" + u.Tenant
	}
	return line
}

// AllowsTenant reports whether the user's clients can be in a tenant, or in none if t is empty.
func (u *User) AllowsTenant(t tenant.ID) bool {
	return u.Tenant == "" || u.Tenant == AllTenants || u.Tenant == string(t)
}

// Check validates the user's name, groups, tenant and password hash.
func (u *User) Check() error {
	if err := checkName(u.Name); err != nil {
		return fmt.Errorf("invalid username %q: %w", u.Name, err)
	}
	for _, g := range u.Groups {
		if err := checkName(g); err != nil || strings.Contains(g, ",") {
			return fmt.Errorf("invalid group name %q: must follow the same rules as a username, and must not contain colons or commas", g)
		}
	}
	if u.Tenant != "" && u.Tenant != AllTenants {
		if err := tenant.ID(u.Tenant).Check(); err != nil {
			return fmt.Errorf("user %s: invalid tenant %q: %w", u.Name, u.Tenant, err)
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

var errLineFormat = errors.New("expected NAME:HASH or NAME:HASH:GROUPS[:TENANT]")

// parseUser parses one line of a password file. It returns nil for a blank line or a comment.
func parseUser(line string) (*User, error) {
	line = strings.TrimSpace(line)
	if line == "" || line[0] == '#' {
		return nil, nil
	}
	fields := strings.Split(line, ":")
	if len(fields) < 2 || len(fields) > 6 {
		return nil, errLineFormat
	}
	u := &User{Name: strings.TrimSpace(fields[0]), Hash: PasswordHash(strings.TrimSpace(fields[1]))}
	if len(fields) > 4 {
		if err := u.parseGeneration(fields[4:]); err != nil {
			return nil, err
		}
	}
	if len(fields) >= 4 {
		u.Tenant = strings.TrimSpace(fields[3])
		if u.Tenant == "" && len(fields) == 4 {
			return nil, fmt.Errorf("user %s: the tenant is empty; give its name, or remove the last colon", u.Name)
		}
	}
	if len(fields) >= 3 {
		for g := range strings.SplitSeq(fields[2], ",") {
			g = strings.TrimSpace(g)
			if g == SuperuserGroup {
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

// A large password file is changed by appending records, which override the lines above them. No
// username begins with a colon.
const (
	setRecord    = ":set:"    // followed by a user's line
	removeRecord = ":remove:" // followed by a username
)

// splitRecord returns the username in a line of a password file, and the line without the prefix of
// a record. The name is empty for a comment, and the line is empty for a removal.
func splitRecord(record string) (name, line string, overrides bool) {
	if name, ok := strings.CutPrefix(record, removeRecord); ok {
		return strings.TrimSpace(name), "", true
	}
	line, overrides = strings.CutPrefix(record, setRecord)
	name, _, ok := strings.Cut(line, ":")
	name = strings.TrimSpace(name)
	if !ok || strings.HasPrefix(name, "#") {
		return "", record, false
	}
	return name, line, overrides
}

// Compact joins the text of a password file and changes to it into a file without records. It
// preserves comments, and lines that it cannot parse.
func Compact(text string, changes ...string) string {
	var lines []string
	places := map[string][]int{} // more than one only in an invalid file
	for _, part := range append([]string{text}, changes...) {
		for record := range strings.Lines(part) {
			name, line, overrides := splitRecord(record)
			if line != "" && !strings.HasSuffix(line, "\n") {
				line += "\n"
			}
			if !overrides || name == "" || places[name] == nil {
				places[name], lines = append(places[name], len(lines)), append(lines, line)
				continue
			}
			for _, i := range places[name] {
				lines[i], line = line, ""
			}
		}
	}
	return strings.Join(lines, "")
}

// File holds the users of a password file, and records changes to them. It is not safe for
// concurrent use.
type File struct {
	users   userSet
	changes strings.Builder
}

// Open reads a password file. A missing file is treated as empty.
func Open(path string) (*File, error) {
	if err := checkPlain(path); err != nil {
		return nil, err
	}
	text, err := textfile.Read(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	return userFile(string(text)), nil
}

// checkPlain returns an error for a dynamic security file, which is not line-based and cannot be
// edited.
func checkPlain(path string) error {
	if IsDynamicSecurity(path) {
		return fmt.Errorf("%s: %w", path, errDynamicSecurity)
	}
	return nil
}

func userFile(text string) *File {
	f := &File{users: userSet{changed: new(btree.Map[string, *User])}}
	for record := range strings.Lines(text) {
		name, line, _ := splitRecord(record)
		switch u, err := parseUser(line); {
		case name == "":
		case err != nil:
			f.users.changed.Set(name, nil)
		default:
			f.users.replace(name, u)
		}
	}
	return f
}

// Query selects users. Empty fields match all of them.
type Query struct {
	After         string // only names that sort after this one
	Search        string // text within the name
	Group, Tenant string
}

// Users returns the valid users that match q, sorted by name. The caller must not modify them.
func (f *File) Users(q Query) iter.Seq[*User] {
	return func(yield func(*User) bool) {
		f.users.ascend(q.After, func(u *User) bool {
			matches := strings.Contains(u.Name, q.Search) &&
				(q.Group == "" || slices.Contains(u.Groups, q.Group)) && (q.Tenant == "" || u.Tenant == q.Tenant)
			return !matches || yield(u)
		})
	}
}

// Find returns a copy of the user with the given name, or nil if there is none.
func (f *File) Find(name string) *User { return f.users.find(name) }

// Set validates a user and adds it, replacing any user with the same name.
func (f *File) Set(u *User) error {
	line := u.String() + "\n"
	if err := u.Check(); err != nil {
		return err
	} else if len(setRecord)+len(line) >= maxLine {
		return fmt.Errorf("user %s: the line would exceed %d bytes; use fewer groups", u.Name, maxLine)
	} else if strings.ContainsAny(string(u.Hash), ":\r\n") {
		return fmt.Errorf("user %s: the password hash must not contain a colon or a line break", u.Name)
	}
	if f.users.replace(u.Name, u) {
		f.changes.WriteString(setRecord)
	}
	f.changes.WriteString(line)
	return nil
}

// Remove deletes a user and reports whether it existed.
func (f *File) Remove(name string) bool {
	existed := f.users.replace(name, nil)
	if existed {
		f.changes.WriteString(removeRecord + name + "\n")
	}
	return existed
}

// Changes returns the lines that repeat the calls of Set and Remove if they are appended to the
// file.
func (f *File) Changes() string { return f.changes.String() }

// ChangedNames returns the names in results of File.Changes.
func ChangedNames(changes ...string) map[string]bool {
	names := map[string]bool{}
	for record := range strings.Lines(strings.Join(changes, "")) {
		name, _, _ := splitRecord(record)
		names[name] = true
	}
	return names
}

// Parse returns the users in the text of a password file, keyed by name. The extension of file
// selects the format.
func Parse(text, file string) (map[string]*User, error) {
	if IsDynamicSecurity(file) {
		return readDynamicSecurity(strings.NewReader(text), file)
	}
	x, err := newLineIndex(text, file)
	if err != nil {
		return nil, err
	}
	all := make(map[string]*User, len(x.sorted))
	for _, offset := range x.sorted {
		u := x.userAt(offset)
		all[u.Name] = &u
	}
	return all, nil
}

// Validate returns the error of Parse, and takes less memory for a large file.
func Validate(text, file string) error {
	_, err := (&Input{File: file, FileText: text}).Load(nil)
	return err
}

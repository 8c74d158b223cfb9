package configuration

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// The settings that name a file whose content belongs to the cluster settings.
const (
	UsersKey = config.UsersKey
	RulesKey = config.RulesKey
)

// defaultNames holds the name that each of those files can have in the data directory.
var defaultNames = map[string]string{UsersKey: datadir.Users, RulesKey: datadir.Rules}

// An AccessFile is the content of a password file or of ACL rules. The zero value means that there
// is none.
type AccessFile struct {
	Name string // as configured; the extension selects the format
	Text string
	// Document is the name of the catalog's document for Text, which contains its digest.
	Document string
}

// NewFile returns a file with the given name and content. It removes a byte order mark, and
// converts UTF-16.
func NewFile(name, text string) AccessFile {
	text = textfile.Decode(text)
	digest := sha256.Sum256([]byte(text))
	return AccessFile{name, text, catalog.FilePrefix + hex.EncodeToString(digest[:16])}
}

// Content is a complete set of cluster settings.
type Content struct {
	Settings config.Document
	Files    map[string]AccessFile // by UsersKey and RulesKey, if Settings has them
}

// Clone returns a copy that the caller may modify.
func (c Content) Clone() Content {
	clone := Content{config.Document{}, map[string]AccessFile{}}
	maps.Copy(clone.Settings, c.Settings)
	maps.Copy(clone.Files, c.Files)
	return clone
}

// SetFile replaces the password file or the ACL rules.
func (c Content) SetFile(key string, f AccessFile) {
	_ = c.Settings.Set(key, f.Name) // fails only for an empty name
	c.Files[key] = f
}

// Path returns the path of the password file or the ACL rules in a node's own configuration, or ""
// if it has none. If the setting is not given, Path looks for the file in the data directory, where
// restoring a backup puts it.
func Path(cfg *config.Config, key string) string {
	return cmp.Or(pathIn(cfg, key), findInDataDir(cfg, key))
}

// EmptyUsersFile is the content of a password file with no users. A node that has such a file
// refuses a client unless another authentication method accepts it.
const EmptyUsersFile = "# The backed-up node had no users of its own and refused anonymous clients.\n"

// ListUnusedFiles returns the paths of the password files and ACL rules in the data directory for
// which a setting names another file. Path would return such an outdated file as soon as the
// setting is removed.
func (o *Own) ListUnusedFiles() (paths []string) {
	for _, key := range []string{UsersKey, RulesKey} {
		if path := findInDataDir(o.Config, key); path != "" && !isSameFile(path, o.Files[key].Name) {
			paths = append(paths, path)
		}
	}
	return paths
}

func isSameFile(path, other string) bool {
	a, err := os.Stat(path)
	b, otherErr := os.Stat(other)
	// If either file cannot be examined, assume that they are the same, so that path counts as in
	// use.
	return err != nil || otherErr != nil || os.SameFile(a, b)
}

func findInDataDir(cfg *config.Config, key string) string {
	for _, name := range datadir.FileNames(defaultNames[key]) {
		path := filepath.Join(cfg.Node.DataDir, name)
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			return path
		}
	}
	return ""
}

func pathIn(cfg *config.Config, key string) string {
	if key == UsersKey {
		return cfg.Access.Users
	}
	return cfg.Access.Rules
}

// ReadContent returns the settings together with the files that they name. contents is the result
// of config.Config.FileContents.
func ReadContent(settings config.Document, contents map[string]string) (Content, error) {
	c, cfg := Content{Settings: settings}.Clone(), settings.Unresolved()
	for key := range defaultNames {
		if err := c.readFile(key, pathIn(cfg, key), contents); err != nil {
			return c, err
		}
	}
	return c, nil
}

// Texts returns the content of the files, by key.
func (c Content) Texts() map[string]string {
	texts := map[string]string{}
	for key, f := range c.Files {
		texts[key] = f.Text
	}
	return texts
}

func (c Content) readFile(key, path string, contents map[string]string) error {
	switch text, isInline := contents[key]; {
	case path == "" && isInline:
		return fmt.Errorf("%s: file_contents has this file, but the setting is missing; restore the setting, or remove the content", key)
	case path == "":
		return nil
	case isInline:
		c.SetFile(key, NewFile(path, text))
		return nil
	}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) && key == UsersKey {
		return fmt.Errorf("%s: %s: no such file; correct the path, or create the file with `millrace user add NAME --file %[2]s`", key, path)
	} else if err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	c.SetFile(key, NewFile(path, string(text)))
	return nil
}

// CompareInline returns an error if contents has the file of a key, and the named file exists with
// other content. Either of the two may be the one that was edited. c then gets the content of the
// named file, so that a Baseline notices each further edit.
func (c Content) CompareInline(key string, contents map[string]string) error {
	inline := c.Files[key]
	if _, isInline := contents[key]; !isInline {
		return nil
	} else if _, err := os.Stat(inline.Name); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := c.readFile(key, inline.Name, nil); err != nil || c.Files[key] == inline {
		return err
	}
	return fmt.Errorf("%s: %s differs from its copy in file_contents; to use the file, remove %[1]s from file_contents, "+
		"and to use the copy, move the file away (see \"Exports as configuration files\" in CHANGELOG.md)", key, inline.Name)
}

// CheckFiles parses the files and checks the routes for tags, except for those that previous has
// too.
func (c Content) CheckFiles(previous Content) error {
	return errors.Join(c.checkFile(UsersKey, previous), c.checkFile(RulesKey, previous), c.Settings.CheckRouteTags(previous.Settings))
}

func (c Content) checkFile(key string, previous Content) (err error) {
	f := c.Files[key]
	if f.Name == "" || f == previous.Files[key] {
		return nil
	}
	switch err = textfile.CheckLineBreaks(f.Name, []byte(f.Text)); {
	case err != nil:
	case key == UsersKey:
		err = users.Validate(f.Text, f.Name)
	default:
		_, err = access.ParseRules([]byte(f.Text), f.Name)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", key, err)
	}
	return nil
}

// Own is a node's own configuration, from its file, variables and flags.
type Own struct {
	Config *config.Config
	Content
	invalid map[string]error // by the key of a cluster setting
}

// Problem returns the errors in the cluster settings, or nil. The node can then only run the
// settings that its cluster already has.
func (o *Own) Problem() error {
	var errs []error
	for _, key := range slices.Sorted(maps.Keys(o.invalid)) {
		errs = append(errs, o.invalid[key])
	}
	return errors.Join(errs...)
}

// ReadOwn validates cfg, and reads the files that it names. hasDataDir is false if node.data_dir is
// not on a disk. The files that previous has too are not parsed again; it may be nil. If
// cluster.address is set, errors in the cluster settings are left to Own.Problem.
func ReadOwn(cfg *config.Config, hasDataDir bool, previous *Own) (*Own, error) {
	invalid, nodeErr := cfg.ValidateByScope()
	cfg = cfg.Completed()
	own := &Own{cfg, Content{Settings: cfg.Document()}.Clone(), map[string]error{}}
	for _, e := range invalid {
		own.invalid[e.Key] = errors.Join(own.invalid[e.Key], e)
	}
	var parsed Content
	if previous != nil && len(previous.invalid) == 0 {
		parsed = previous.Content
	}
	for key := range defaultNames {
		path := pathIn(cfg, key)
		if hasDataDir {
			path = Path(cfg, key)
		}
		if err := cmp.Or(own.readFile(key, path, cfg.FileContents()), own.CompareInline(key, cfg.FileContents()), own.checkFile(key, parsed)); err != nil {
			own.invalid[key] = err
		}
	}
	if nodeErr != nil || cfg.Cluster.Address == "" && len(own.invalid) > 0 {
		return nil, errors.Join(nodeErr, own.Problem())
	}
	return own, nil
}

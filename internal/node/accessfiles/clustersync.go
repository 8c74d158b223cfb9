package accessfiles

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/editfile"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// ClusterSync keeps users, ACL rules and quotas identical on all nodes of a cluster. Each of them
// is a document in the catalog, and the catalog is authoritative. A node's local files mirror the
// documents. Local edits are replicated when the node reloads or starts.
//
// ClusterSync is not safe for concurrent use. A standalone node has no ClusterSync and uses its
// files directly.
type ClusterSync struct {
	replicas  *replicas.Controller
	dir       *datadir.Dir
	root      string // path of the data directory; "" if the node has none
	log       *slog.Logger
	documents map[string]catalog.ConfigDocument // newest known version of each document, by name
	// Path of the file that mirrors each document, by name.
	files map[string]string
	// Contents of each file when it was last synchronized, by path.
	seen map[string]string

	quotasVersion uint64 // version of the quotas last returned by NewQuotas
}

// quotasDocument names the document that holds the quotas section of the configuration, as JSON.
// The users and rules documents are named after their files in the data directory.
const quotasDocument = "quotas"

// syncedFile is this node's local copy of a catalog document.
type syncedFile struct {
	name   string
	path   string // file path; for quotas, the document name, and no file is written
	text   string
	exists bool
	check  func(text, path string) error
	// merge performs a three-way merge. Its arguments are the last synchronized text (base), the
	// local text (mine) and the cluster's text. It applies the local changes to the cluster's text.
	// The field is nil if conflicts in this file must be resolved by hand.
	merge func(base, mine, text string) string
}

// pushTimeout returns how long to wait for a quorum to accept a text of the given size in bytes.
func pushTimeout(size int) time.Duration { return time.Duration(5+size>>20) * time.Second }

var errNoMajority = errors.New("a majority of the nodes is unreachable; reload when they are available again")

// Follow returns a ClusterSync for a node without a data directory. Such a node applies the
// cluster's documents, but neither replicates nor writes local files.
func Follow(all *replicas.Controller) *ClusterSync {
	return &ClusterSync{replicas: all, log: slog.New(slog.DiscardHandler), documents: map[string]catalog.ConfigDocument{}}
}

// Open returns a ClusterSync for the data directory at root, and loads the last synchronized
// contents of the node's files.
func Open(all *replicas.Controller, dir *datadir.Dir, root string, log *slog.Logger) (*ClusterSync, error) {
	c := &ClusterSync{replicas: all, dir: dir, root: root, log: log, documents: map[string]catalog.ConfigDocument{}, files: map[string]string{}, seen: map[string]string{}}
	text, err := dir.Read(datadir.AccessFile)
	if errors.Is(err, vfs.ErrNotExist) {
		return c, nil
	}
	if err == nil {
		err = json.Unmarshal([]byte(text), &c.seen)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", datadir.AccessFile, err)
	}
	return c, nil
}

// PullChanges loads newer documents from the catalog and reports whether there were any.
func (c *ClusterSync) PullChanges() (changed bool) {
	for _, name := range []string{datadir.Users, datadir.Rules, quotasDocument} {
		changed = c.storeIfNewer(name, c.replicas.Document(name)) || changed
	}
	return changed
}

func (c *ClusterSync) storeIfNewer(name string, d catalog.ConfigDocument) bool {
	// Skip documents that are not newer. The local catalog replica can even return an older
	// version, because it may lag behind a change that this node has made.
	if d.Version <= c.documents[name].Version {
		return false
	}
	c.documents[name] = d
	return true
}

// readLocalCopies reads this node's local copy of each document.
func (c *ClusterSync) readLocalCopies(cfg *config.Config) ([]*syncedFile, error) {
	if c.root == "" {
		return nil, nil
	}
	userFile := &syncedFile{name: datadir.Users, path: Users(cfg, true), check: func(text, path string) error {
		_, err := users.Parse(text, path)
		return err
	}}
	if formatOf(userFile.path) == "" {
		userFile.merge = users.Merge
	}
	rules := &syncedFile{name: datadir.Rules, path: Rules(cfg, true), check: func(text, path string) error {
		_, err := access.ParseRules([]byte(text), path)
		return err
	}}
	text, err := json.Marshal(cfg.Quotas)
	if err != nil {
		return nil, err
	}
	quotas := &syncedFile{name: quotasDocument, path: quotasDocument, text: string(text), exists: true, merge: mergeQuotas}
	if _, known := c.seen[quotas.path]; !known && len(cfg.Quotas) == 0 {
		quotas.exists = false
	}
	return []*syncedFile{userFile, rules, quotas}, errors.Join(c.selectFile(userFile), c.selectFile(rules))
}

// formatOf returns the format of a file as a normalized extension: ".yaml", ".json" or "". It must
// agree with package access.
func formatOf(path string) string {
	switch form := strings.ToLower(filepath.Ext(path)); form {
	case ".yaml", ".yml":
		return ".yaml"
	case ".json":
		return form
	}
	return ""
}

// fallbackPath returns the path in the data directory for the local copy of a document. That path
// is used if no file is configured, or if the configured file has a different format or is not
// writable.
func (c *ClusterSync) fallbackPath(name string) string {
	return filepath.Join(c.root, name+c.documents[name].Form)
}

// selectFile loads either the configured file or the file at fallbackPath into p. It prefers a file
// that has been edited since it was last synchronized. If neither has been edited, it takes the
// first of the two whose format matches the cluster's document.
func (c *ClusterSync) selectFile(p *syncedFile) error {
	d, paths := c.documents[p.name], []string{p.path}
	if d.Version > 0 {
		paths = append(paths, c.fallbackPath(p.name))
	}
	p.path = ""
	for _, path := range paths {
		if path == "" {
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		// An unknown file at the fallback path is a leftover, as from a restore, and not an edit.
		if _, known := c.seen[path]; !known && err == nil && paths[0] != "" && path != paths[0] {
			c.seen[path] = string(text)
		}
		one := *p
		one.path, one.text, one.exists = path, string(text), err == nil
		if edited := c.edited(&one); edited || p.path == "" && (d.Version == 0 || formatOf(path) == d.Form) {
			*p = one
			if edited {
				return nil
			}
		}
	}
	return nil
}

// edited reports whether the file has changed since it was last synchronized.
func (c *ClusterSync) edited(p *syncedFile) bool {
	seen, known := c.seen[p.path]
	return p.exists && (!known || seen != p.text) && !c.isEmptied(p)
}

// isEmptied reports whether a file is blank although its document is not. That is the result of a
// failed write or deployment, and would delete all users or rules of the cluster.
func (c *ClusterSync) isEmptied(p *syncedFile) bool {
	d := c.documents[p.name]
	return p.exists && strings.TrimSpace(p.text) == "" && (d.Tail != nil || strings.TrimSpace(d.Text) != "")
}

// formerMirror replaces the entry of ClusterSync.seen for a file that had the cluster's text when
// it was last configured. That text may not be the operator's, so it conflicts with a newer one.
const formerMirror = "\x00"

// forgetUnusedFiles makes the files that cfg no longer names count as edited if they return.
func (c *ClusterSync) forgetUnusedFiles(cfg *config.Config) {
	used := []string{quotasDocument, Users(cfg, true), Rules(cfg, true)}
	for path, text := range c.seen {
		switch {
		case text == formerMirror || slices.Contains(used, path):
		case filepath.Dir(path) == filepath.Clean(c.root) && isFallbackName(filepath.Base(path)):
		case text == wholeText(c.documents[datadir.Rules]) || text == wholeText(c.documents[datadir.Users]):
			c.seen[path] = formerMirror
		default:
			delete(c.seen, path)
		}
	}
}

// isFallbackName reports whether a file name is that of a fallbackPath in any format.
func isFallbackName(name string) bool {
	name = strings.TrimSuffix(name, formatOf(name))
	return name == datadir.Users || name == datadir.Rules
}

// Check validates the local files that have been edited.
func (c *ClusterSync) Check(cfg *config.Config) error {
	c.PullChanges()
	own, err := c.readLocalCopies(cfg)
	for _, p := range own {
		if p.check != nil && c.edited(p) {
			err = errors.Join(err, p.check(p.text, p.path))
		}
	}
	return err
}

// PushChanges replicates local edits to the cluster, then updates the local files to match the
// cluster. The error lists the edits that were not applied.
//
// The argument asked is true if an operator requested a reload, and false at startup. It decides
// what happens to a local file that was never synchronized. If it is true, the file replaces the
// cluster's document. Otherwise the cluster's document wins.
func (c *ClusterSync) PushChanges(ctx context.Context, cfg *config.Config, asked bool) error {
	own, err := c.readLocalCopies(cfg)
	if err != nil {
		return err
	}
	size := 0
	for _, p := range own {
		size += len(p.text)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, pushTimeout(size), errNoMajority)
	defer cancel()
	for _, p := range own {
		if c.edited(p) {
			err = errors.Join(err, c.pushFile(ctx, p, asked))
		} else if c.isEmptied(p) {
			err = errors.Join(err, fmt.Errorf("%s is empty, so the cluster's %s were restored to it. To delete them all, leave a comment line in the file and reload", p.path, p.name))
		}
	}
	return errors.Join(err, c.UpdateFiles(cfg))
}

// pushFile proposes an edited file to the catalog, merging it with concurrent changes if possible.
// On a conflict, the cluster's version wins and the local text is saved with the suffix .mine.
func (c *ClusterSync) pushFile(ctx context.Context, p *syncedFile, asked bool) error {
	base, known := c.seen[p.path]
	mine, outdone := catalog.ConfigDocument{Form: formatOf(p.path), Text: p.text}, false
	d, err := c.replicas.UpdateDocument(ctx, p.name, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		alike, text := now.Form == mine.Form, wholeText(now)
		outdone = false
		switch {
		case now.Version == 0, alike && text == mine.Text, asked && !known, known && alike && text == base:
			return mine, nil
		case known && alike && p.merge != nil && base != formerMirror:
			return catalog.ConfigDocument{Form: now.Form, Text: p.merge(base, mine.Text, text)}, nil
		}
		outdone = true
		return now, nil
	})
	if err != nil {
		return fmt.Errorf("%s: the change was not applied because it could not be replicated to the other nodes: %w", p.path, err)
	}
	c.storeIfNewer(p.name, d)
	c.seen[p.path] = p.text
	if !outdone {
		return nil
	}
	if p.path == quotasDocument {
		return errors.New("this node is using the cluster's quotas, which differ from the quotas in its own configuration. To change the quotas on all nodes, edit them in this node's configuration and reload")
	}
	aside := p.path + ".mine"
	err = editfile.Replace(aside, func([]byte) ([]byte, error) { return []byte(p.text), nil })
	return errors.Join(fmt.Errorf("%s conflicts with the cluster's %s, so the cluster's version is used. The local version was saved as %s. Merge your changes from that file into %s and reload", p.path, p.name, aside, p.path), err)
}

// errEdited means that a file was edited after the node read it and before the node could update
// it.
var errEdited = errors.New("the file was modified concurrently")

// UpdateFiles writes the cluster's documents to the local files. It skips files with local edits,
// which are replicated at the next reload.
func (c *ClusterSync) UpdateFiles(cfg *config.Config) error {
	own, err := c.readLocalCopies(cfg)
	if err != nil || own == nil {
		return err
	}
	for _, p := range own {
		text, spare := wholeText(c.documents[p.name]), c.fallbackPath(p.name)
		c.files[p.name] = p.path
		if formatOf(p.path) != c.documents[p.name].Form {
			c.files[p.name] = spare
		}
		switch {
		case p.exists && p.text == text && formatOf(p.path) == c.documents[p.name].Form && c.documents[p.name].Version > 0:
			// Another node has replicated the same edit, so it must not be merged again later.
			c.seen[p.path] = text
			continue
		case c.edited(p), p.path == "":
			continue
		case p.path == quotasDocument:
			c.seen[p.path] = p.text
			continue
		case c.documents[p.name].Version == 0:
			// The cluster has no such document yet. Record the empty text as the base for later
			// three-way merges. If two nodes then each add their first user, both changes can be
			// merged.
			c.seen[p.path] = ""
			continue
		}
		if p.exists && p.text == text {
			c.seen[p.path] = text
			continue
		}
		err := c.write(p.path, p.text, text)
		if err == nil || errors.Is(err, errEdited) {
			continue
		}
		if p.path == spare {
			c.log.Warn("failed to update a local file with the cluster's version", "file", p.path, "error", err)
			continue
		}
		c.log.Warn("failed to update a local file with the cluster's version; using a file in the data directory instead", "file", p.path, "error", err, "instead", spare)
		old, _ := os.ReadFile(spare) // the file may not exist
		if err := c.write(spare, string(old), text); err != nil {
			return err
		}
		c.files[p.name] = spare
	}
	c.forgetUnusedFiles(cfg)
	b, err := json.Marshal(c.seen)
	if err == nil {
		err = c.dir.Write(datadir.AccessFile, string(b))
	}
	return err
}

// write replaces the contents of a file with text. It returns errEdited if the file is not empty
// and its contents differ from the argument old.
func (c *ClusterSync) write(path, old, text string) error {
	err := editfile.Replace(path, func(now []byte) ([]byte, error) {
		if len(now) > 0 && string(now) != old {
			return nil, errEdited
		}
		return []byte(text), nil
	})
	if err == nil {
		c.seen[path] = text
	}
	return err
}

// Text returns the cluster's version of a document and the path of the file that mirrors it. If the
// cluster has no such document, the returned text is nil and the local file applies. The method may
// be called on a nil ClusterSync. The text of the users excludes UserChanges.
func (c *ClusterSync) Text(name string) (text *string, path string) {
	if c == nil || c.documents[name].Version == 0 {
		return nil, ""
	}
	d, path := c.documents[name], c.files[name]
	if path == "" || formatOf(path) != d.Form { // UpdateFiles has failed
		path = c.fallbackPath(name)
	}
	return &d.Text, path
}

// Version returns a positive number that increases with each change of the users or the ACL rules,
// and is the same on all nodes that have the same changes.
func (c *ClusterSync) Version() uint64 {
	return 1 + c.documents[datadir.Users].Version + c.documents[datadir.Rules].Version
}

// ForBackup returns a document and its file name in the data directory, for inclusion in a backup.
// It uses the cluster's version of the document if there is one, and otherwise the file at path. If
// neither exists, the returned file name is "". ForBackup may be called on a nil ClusterSync.
func (c *ClusterSync) ForBackup(name, path string) (file, text string, err error) {
	if text, _ := c.Text(name); text != nil {
		return name + c.documents[name].Form, wholeText(c.documents[name]), nil
	}
	if path == "" {
		return "", "", nil
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", "", fmt.Errorf("failed to back up the %s file: %w", name, err)
	}
	return name + formatOf(path), string(b), nil
}

// NewQuotas returns a copy of cfg with the cluster's quotas, or nil if they have not changed since
// the last call.
func (c *ClusterSync) NewQuotas(cfg *config.Config) *config.Config {
	d := c.documents[quotasDocument]
	if c.quotasVersion == d.Version {
		return nil
	}
	c.quotasVersion = d.Version
	all := map[string]config.Quota{}
	if err := json.Unmarshal([]byte(d.Text), &all); err != nil {
		c.log.Error("failed to parse the cluster's quotas; using the locally configured quotas", "error", err)
		return cfg
	}
	own := *cfg
	own.Quotas = all
	return &own
}

// mergeQuotas implements syncedFile.merge for quotas. Each named quota is merged as a unit.
func mergeQuotas(base, mine, text string) string {
	was, is, all := quotasIn(base), quotasIn(mine), quotasIn(text)
	for name, q := range is {
		if string(was[name]) != string(q) {
			all[name] = q
		}
	}
	for name := range was {
		if is[name] == nil {
			delete(all, name)
		}
	}
	b, err := json.Marshal(all)
	if err != nil {
		return mine
	}
	return string(b)
}

func quotasIn(text string) map[string]json.RawMessage {
	all := map[string]json.RawMessage{}
	// Treat malformed or null JSON as no quotas.
	if json.Unmarshal([]byte(text), &all) != nil || all == nil {
		return map[string]json.RawMessage{}
	}
	return all
}

// wholeText returns the text of a document with its tail. Only the users have one.
func wholeText(d catalog.ConfigDocument) string {
	if d.Tail == nil {
		return d.Text
	}
	return users.Compact(d.Text, d.Tail...)
}

// UserChanges returns the changes that were appended to the text of the users, and the version of
// that text.
func (c *ClusterSync) UserChanges() (changes []string, version uint64) {
	d := c.documents[datadir.Users]
	return d.Tail, d.Version - uint64(len(d.Tail))
}

// HasRewrites reports whether the catalog has anything new, other than changes that were appended
// to the users.
func (c *ClusterSync) HasRewrites() bool {
	return slices.ContainsFunc([]string{datadir.Users, datadir.Rules, quotasDocument}, func(name string) bool {
		d := c.replicas.Document(name)
		return d.Version > c.documents[name].Version+uint64(len(d.Tail))
	})
}

// PullUserChanges loads and returns the changes that were appended to the users. It does nothing
// if HasRewrites is true.
func (c *ClusterSync) PullUserChanges() []string {
	old, d := c.documents[datadir.Users], c.replicas.Document(datadir.Users)
	if c.HasRewrites() || !c.storeIfNewer(datadir.Users, d) {
		return nil
	}
	return d.Tail[len(old.Tail):]
}

// ChangeUsers replicates a result of users.File.Changes. It returns catalog.ErrOutdated if the
// users have changed since they were last pulled.
func (c *ClusterSync) ChangeUsers(ctx context.Context, changes string) error {
	d := c.documents[datadir.Users]
	w := catalog.WriteConfigDocument{Name: datadir.Users, ConfigDocument: catalog.ConfigDocument{Text: changes, Version: d.Version + 1}}
	w.Append = len(d.Text) >= users.LargeFileSize && d.TailSize+len(changes) < len(d.Text)
	if !w.Append {
		w.Text = users.Compact(d.Text, append(slices.Clip(d.Tail), changes)...)
	}
	ctx, cancel := context.WithTimeout(ctx, pushTimeout(len(w.Text)))
	defer cancel()
	return c.replicas.WriteDocument(ctx, w)
}

// HasEditableUsers reports whether ChangeUsers supports the format of the cluster's users.
func (c *ClusterSync) HasEditableUsers() bool { return c.documents[datadir.Users].Form == "" }

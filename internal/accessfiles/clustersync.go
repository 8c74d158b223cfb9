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
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/vfs"
)

// ClusterSync keeps users, rules and quotas the same on all nodes of a cluster. They are documents
// of the catalog, and what these say counts. The files of a node show it; what people change there
// goes to all when the node reads its files again, or starts. It is for one goroutine at a time. A
// node that is alone has none, and goes by its files.
type ClusterSync struct {
	replicas *replicas.Controller
	dir      *datadir.Dir
	root     string // of the data folder
	log      *slog.Logger
	now      map[string]catalog.ConfigDocument // the newest that this node knows, by name
	files    map[string]string                 // the paths of those that show them, by name
	seen     map[string]string                 // by path: a file's text when it was last handled

	counted uint64 // the version of the quotas that the broker has
}

// quotasDocument is a section of the settings, in JSON. The documents of users and rules have the
// names of their files in a data folder.
const quotasDocument = "quotas"

// syncedFile is this node's local copy of one of these documents.
type syncedFile struct {
	name  string
	path  string // of the file; that of quotas is their name, and nothing is written there
	text  string
	there bool
	check func(text, path string) error
	// changes text as mine was changed from base; nil: people have to
	merge func(base, mine, text string) string
}

// agreePatience is how long a changed file waits for a majority of the nodes.
const agreePatience = 5 * time.Second

var errNoMajority = errors.New("no majority of the nodes has answered; reload when they are back")

// Open reads what a node with the data folder root has noted of its files.
func Open(all *replicas.Controller, dir *datadir.Dir, root string, log *slog.Logger) (*ClusterSync, error) {
	c := &ClusterSync{replicas: all, dir: dir, root: root, log: log, now: map[string]catalog.ConfigDocument{}, files: map[string]string{}, seen: map[string]string{}}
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

// Hear takes what other nodes have changed, and tells whether there is something.
func (c *ClusterSync) Hear() (changed bool) {
	for _, name := range []string{datadir.Users, datadir.Rules, quotasDocument} {
		changed = c.learn(name, c.replicas.Document(name)) || changed
	}
	return changed
}

func (c *ClusterSync) learn(name string, d catalog.ConfigDocument) bool {
	if d.Version <= c.now[name].Version { // the catalog may not know yet what was changed here
		return false
	}
	c.now[name] = d
	return true
}

// own reads what the node has by itself of each document.
func (c *ClusterSync) own(cfg *config.Config) ([]*syncedFile, error) {
	users := &syncedFile{name: datadir.Users, path: Users(cfg, true), check: func(text, path string) error {
		_, err := access.ParseUsers(text, path)
		return err
	}}
	if formOf(users.path) == "" {
		users.merge = access.MergeUsers
	}
	rules := &syncedFile{name: datadir.Rules, path: Rules(cfg, true), check: func(text, path string) error {
		_, err := access.ParseRules([]byte(text), path)
		return err
	}}
	text, err := json.Marshal(cfg.Quotas)
	if err != nil {
		return nil, err
	}
	quotas := &syncedFile{name: quotasDocument, path: quotasDocument, text: string(text), there: true, merge: mergeQuotas}
	if _, known := c.seen[quotas.path]; !known && len(cfg.Quotas) == 0 {
		quotas.there = false
	}
	return []*syncedFile{users, rules, quotas}, errors.Join(c.find(users), c.find(rules))
}

// formOf tells the forms of a file apart, as package access does.
func formOf(path string) string {
	switch form := strings.ToLower(filepath.Ext(path)); form {
	case ".yaml", ".yml":
		return ".yaml"
	case ".json":
		return form
	}
	return ""
}

// copyOf is the file in the data folder that shows a document where the one that the settings name
// cannot: they name none, or one of another form, or it cannot be written.
func (c *ClusterSync) copyOf(name string) string { return filepath.Join(c.root, name+c.now[name].Form) }

// find reads the file that was changed or, if none was, the one that is to show the document.
func (c *ClusterSync) find(p *syncedFile) error {
	d, paths := c.now[p.name], []string{p.path}
	if d.Version > 0 {
		paths = append(paths, c.copyOf(p.name))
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
		one := *p
		one.path, one.text, one.there = path, string(text), err == nil
		if edited := c.edited(&one); edited || p.path == "" && (d.Version == 0 || formOf(path) == d.Form) {
			if *p = one; edited {
				return nil
			}
		}
	}
	return nil
}

// edited tells whether somebody has changed the file since it was last dealt with.
func (c *ClusterSync) edited(p *syncedFile) bool {
	seen, known := c.seen[p.path]
	return p.there && (!known || seen != p.text)
}

// Check says what is wrong with files that were changed.
func (c *ClusterSync) Check(cfg *config.Config) error {
	c.Hear()
	own, err := c.own(cfg)
	for _, p := range own {
		if p.check != nil && c.edited(p) {
			err = errors.Join(err, p.check(p.text, p.path))
		}
	}
	return err
}

// Agree gives all nodes what was changed in the files of this one, and has these show what counts
// then. asked tells that somebody wants what is in the files to count: a node that starts with
// files which the others do not know takes theirs. The error says what was not taken.
func (c *ClusterSync) Agree(ctx context.Context, cfg *config.Config, asked bool) error {
	own, err := c.own(cfg)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, agreePatience, errNoMajority)
	defer cancel()
	for _, p := range own {
		if c.edited(p) {
			err = errors.Join(err, c.offer(ctx, p, asked))
		}
	}
	return errors.Join(err, c.Show(cfg))
}

// offer gives all nodes what a file says.
func (c *ClusterSync) offer(ctx context.Context, p *syncedFile, asked bool) error {
	base, known := c.seen[p.path]
	mine, outdone := catalog.ConfigDocument{Form: formOf(p.path), Text: p.text}, false
	d, err := c.replicas.Rewrite(ctx, p.name, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		alike := now.Form == mine.Form
		outdone = false
		switch {
		case now.Version == 0, alike && now.Text == mine.Text, asked && !known, known && alike && now.Text == base:
			return mine, nil
		case known && alike && p.merge != nil:
			return catalog.ConfigDocument{Form: now.Form, Text: p.merge(base, mine.Text, now.Text)}, nil
		}
		outdone = true
		return now, nil
	})
	if err != nil {
		return fmt.Errorf("%s: the other nodes do not know of the change, and it does not count: %w", p.path, err)
	}
	c.learn(p.name, d)
	c.seen[p.path] = p.text
	if !outdone {
		return nil
	}
	if p.path == quotasDocument {
		return errors.New("the cluster has other quotas than the settings, and they count: what is changed in the settings from now on goes to all")
	}
	aside := p.path + ".mine"
	err = access.EditFile(aside, func([]byte) ([]byte, error) { return []byte(p.text), nil })
	return errors.Join(fmt.Errorf("%s: the cluster has other %s, which count; what the file said is in %s: bring them together in %s, and reload", p.path, p.name, aside, p.path), err)
}

// errEdited: somebody was faster than the node.
var errEdited = errors.New("the file was changed just now")

// Show has the files say what counts, but for those that somebody has changed since: that change
// becomes known when the files are read again.
func (c *ClusterSync) Show(cfg *config.Config) error {
	own, err := c.own(cfg)
	if err != nil {
		return err
	}
	for _, p := range own {
		text, spare := c.now[p.name].Text, c.copyOf(p.name)
		if c.files[p.name] = p.path; formOf(p.path) != c.now[p.name].Form {
			c.files[p.name] = spare
		}
		switch {
		case c.edited(p), p.path == "":
			continue
		case p.path == quotasDocument:
			c.seen[p.path] = p.text
			continue
		case c.now[p.name].Version == 0:
			c.seen[p.path] = "" // so that the first users of two nodes are brought together
			continue
		}
		if p.there && p.text == text {
			c.seen[p.path] = text
			continue
		}
		err := c.write(p.path, p.text, text)
		if err == nil || errors.Is(err, errEdited) {
			continue
		}
		c.log.Warn("a file does not show what counts in the cluster", "file", p.path, "error", err, "instead", spare)
		if p.path == spare {
			continue
		}
		old, _ := os.ReadFile(spare) // there may be none
		if err := c.write(spare, string(old), text); err != nil {
			return err
		}
		c.files[p.name] = spare
	}
	b, err := json.Marshal(c.seen)
	if err == nil {
		err = c.dir.Write(datadir.AccessFile, string(b))
	}
	return err
}

// write puts a text in place of another in a file, unless that was changed just now.
func (c *ClusterSync) write(path, old, text string) error {
	err := access.EditFile(path, func(now []byte) ([]byte, error) {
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

// Text is what counts in place of a file, and the file that shows it; nil: the file counts. c may
// be nil.
func (c *ClusterSync) Text(name string) (text *string, path string) {
	if c == nil || c.now[name].Version == 0 {
		return nil, ""
	}
	d := c.now[name]
	return &d.Text, c.files[name]
}

// Saved gives a document for a backup, under the name by which a node finds it in its folder: what
// counts in the cluster or, without one, what is in the file at path. file is "" if there is
// neither. c may be nil.
func (c *ClusterSync) Saved(name, path string) (file, text string, err error) {
	if text, _ := c.Text(name); text != nil {
		return name + c.now[name].Form, *text, nil
	}
	if path == "" {
		return "", "", nil
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", "", fmt.Errorf("the %s cannot be saved: %w", name, err)
	}
	return name + formOf(path), string(b), nil
}

// NewQuotas gives the settings with the quotas of the cluster, if those have changed since the last
// call; else nil.
func (c *ClusterSync) NewQuotas(cfg *config.Config) *config.Config {
	d := c.now[quotasDocument]
	if c.counted == d.Version {
		return nil
	}
	c.counted = d.Version
	all := map[string]config.Quota{}
	if err := json.Unmarshal([]byte(d.Text), &all); err != nil {
		c.log.Error("the quotas of the cluster are not understood, those of the settings count", "error", err)
		return cfg
	}
	own := *cfg
	own.Quotas = all
	return &own
}

// mergeQuotas is syncedFile.merge of quotas: each stands for itself.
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
	if json.Unmarshal([]byte(text), &all) != nil || all == nil { // nothing that a node has written
		return map[string]json.RawMessage{}
	}
	return all
}

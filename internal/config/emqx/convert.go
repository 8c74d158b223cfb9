package emqx

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// Deployment holds the facts about an EMQX installation that its files do not contain.
type Deployment struct {
	// SecurityProfile is the value of EMQX_SECURITY_PROFILE: Legacy, Hardened, or "" if unknown.
	SecurityProfile string
	// ValidTenantNames confirms that each value of a mountpoint's placeholder is a tenant name.
	ValidTenantNames bool
	// Env holds the variables of EMQX, in the format of os.Environ.
	Env []string
}

// The security profiles of EMQX 6. Earlier versions behave like Legacy.
const (
	Legacy   = "legacy"
	Hardened = "hardened"
)

var errNoProfile = errors.New("access depends on the environment variable EMQX_SECURITY_PROFILE; pass its value as --security-profile legacy or --security-profile hardened")

// converter looks up the options of a configuration by path and translates them.
type converter struct {
	imported.Result
	Deployment
	file     string
	active   []*imported.Option // options in effect, that is, not overridden by a later value
	database string             // URL of the PostgreSQL database, once it is known
}

// IsConf reports whether a file is an EMQX configuration, based on its name and its first
// non-comment line. Call IsACL first, because an acl.conf also matches.
func IsConf(text, file string) bool {
	name := filepath.Base(file)
	return name == "emqx.conf" || filepath.Ext(name) == ".hocon" || confStart.MatchString(text)
}

var (
	confStart = regexp.MustCompile(`^(?:\s|#[^\n]*\n)*(?://|\{|include[ \t]|"?[a-z_][\w."-]*\s*[{=:])`)
	// version4Option matches options that only EMQX 4 and earlier have.
	version4Option = regexp.MustCompile(`^\s*(allow_anonymous|acl_nomatch|acl_file|(?:listener|zone|auth)\.[\w.-]+)\s*=`)
	// version5Section matches sections that only EMQX 5 and later have.
	version5Section = regexp.MustCompile(`(?m)^\s*(?:(?:listeners|authentication|authorization)\s*[.{=:]|(?:node|cluster|dashboard|mqtt)\s*=?\s*\{)`)
)

// Conf converts the text of an emqx.conf or a cluster.hocon. file is its path, which is used to
// locate included files and, for an emqx.conf, the files that EMQX merges with it. The error names
// each line that cannot be parsed or that Millrace cannot enforce.
func Conf(text, file string, d Deployment) (*imported.Result, error) {
	if err := refuseVersion4(text, file); err != nil {
		return nil, err
	}
	c := &converter{Result: imported.Result{From: "an EMQX configuration"}, Deployment: d, file: file}
	all, err := c.readFiles(text)
	if err != nil {
		return nil, err
	}
	variables, err := all.parseEnvironment(d.Env)
	if err != nil {
		return nil, err
	}
	c.noteEnvironment(variables)
	for _, e := range all.entries {
		o := c.Add(e.place, e.path, e.value)
		if e.replacedBy != "" {
			o.Note("replaced by the value at %s", e.replacedBy)
		} else {
			c.active = append(c.active, o)
		}
	}
	c.translateDirectOptions()
	listeners := c.translateListeners()
	c.translateAuthentication(listeners, c.translateAuthorization())
	c.refuseIntegrations()
	c.reportRest()
	if err := c.Finish(); err != nil {
		return nil, err
	}
	return &c.Result, nil
}

// refuseVersion4 returns an error for an EMQX 4 configuration, whose authentication depends on
// plugins that are enabled and configured in other files.
func refuseVersion4(text, file string) error {
	if version5Section.MatchString(text) {
		return nil
	}
	for i, line := range strings.Split(text, "\n") {
		if match := version4Option.FindStringSubmatch(line); match != nil {
			return fmt.Errorf("%s:%d: %s: this is an EMQX 4 configuration, which cannot be imported because its authentication plugins are configured in other files; "+
				"write the 'listeners' and 'access' sections by hand (docs/get-started/migration.md), and import acl.conf separately", file, i+1, match[1])
		}
	}
	return nil
}

// readFiles returns the entries of the main file, preceded by the entries of the two lower-priority
// files that EMQX merges with it. These are base.hocon and cluster.hocon. The latter holds changes
// made on the EMQX dashboard.
func (c *converter) readFiles(text string) (*hoconDocument, error) {
	var main, all hoconDocument
	if err := main.parse(text, c.file, ""); err != nil || filepath.Ext(c.file) == ".hocon" {
		return &main, err
	}
	if _, err := main.parseEnvironment(c.Env); err != nil { // a variable can set node.data_dir
		return nil, err
	}
	data := "data"
	for _, e := range main.entries {
		if e.path == "node.data_dir" {
			data = e.value
		}
	}
	// EMQX resolves a relative data directory against its installation directory. The configuration
	// file is in the etc subdirectory of the installation.
	if !filepath.IsAbs(data) {
		data = filepath.Join(filepath.Dir(c.file), "..", data)
	}
	for _, name := range []string{"cluster-override.conf", "local-override.conf"} {
		name = filepath.Join(data, "configs", name)
		if _, err := os.Stat(name); err == nil {
			return nil, fmt.Errorf("%s overrides %s, and override files cannot be imported. Merge the two files into a new file, with the overrides at the end. In the new file, change node.data_dir so that the import no longer finds the override file. Then import the new file", name, c.file)
		}
	}
	cluster := filepath.Join(data, "configs", "cluster.hocon")
	for _, name := range []string{filepath.Join(filepath.Dir(c.file), "base.hocon"), cluster} {
		switch err := all.parseFile(name, ""); {
		case err == nil:
			c.Note(c.file, filepath.Base(name), "%s is also imported, because EMQX merges it with this file", name)
		case !errors.Is(err, fs.ErrNotExist):
			return nil, fmt.Errorf("cannot read a file that EMQX merges with %s: %w", c.file, err)
		case name == cluster:
			c.Note(c.file, "cluster.hocon", "%s does not exist, so settings made on the EMQX dashboard are not imported", name)
		}
	}
	err := all.parse(text, c.file, "")
	return &all, err
}

// find returns the option at a path, or nil.
func (c *converter) find(path string) *imported.Option {
	if i := slices.IndexFunc(c.active, func(o *imported.Option) bool { return o.Name == path }); i >= 0 {
		return c.active[i]
	}
	return nil
}

// findAll returns the options at and below a path.
func (c *converter) findAll(path string) (all []*imported.Option) {
	for _, o := range c.active {
		if o.Name == path || isBelow(o.Name, path) {
			all = append(all, o)
		}
	}
	return all
}

// findFirst returns the first option at or below a path, or nil.
func (c *converter) findFirst(path string) *imported.Option {
	if all := c.findAll(path); all != nil {
		return all[0]
	}
	return nil
}

// listKeys returns the keys directly below a path, in the order of the file.
func (c *converter) listKeys(path string) (keys []string) {
	for _, o := range c.active {
		if rest, ok := strings.CutPrefix(o.Name, path+"."); ok {
			if key, _, _ := strings.Cut(rest, "."); !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// takeList marks a list as translated and returns its elements. A string counts as a
// comma-separated list.
func (c *converter) takeList(path string) (values []string) {
	for _, o := range c.findAll(path) {
		for value := range strings.SplitSeq(o.Take(""), ",") {
			value = strings.TrimSpace(value)
			if value != "" && value != emptyList {
				values = append(values, value)
			}
		}
	}
	return values
}

// noteRest adds a note to each option at or below a path that has not been handled yet.
func (c *converter) noteRest(path, text string) {
	for _, o := range c.findAll(path) {
		if !o.Handled() {
			o.Note("%s", text)
		}
	}
}

// isEnabled reports whether the object at path is enabled. If it is not, each of its options gets a
// note that it has no effect.
func (c *converter) isEnabled(path string) bool {
	if c.find(path + ".enable").TakeBool(true) {
		return true
	}
	c.noteRest(path, "has no effect: "+path+" is disabled")
	return false
}

// takePath marks an option as translated and returns the path in it, with EMQX_ETC_DIR expanded.
func (c *converter) takePath(o *imported.Option) string {
	dir := filepath.Dir(c.file)
	path := strings.NewReplacer("${EMQX_ETC_DIR}", dir, "$EMQX_ETC_DIR", dir).Replace(o.Take(""))
	if !filepath.IsAbs(path) {
		o.Note("%s is a relative path, and will be resolved against the node's working directory", path)
	}
	return path
}

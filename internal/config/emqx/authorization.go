package emqx

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// translateAuthorization sets access.rules if the EMQX configuration restricts clients with ACL
// rules, and reports whether it did. A node with this setting refuses to start until the rules have
// been imported too.
func (c *converter) translateAuthorization() (hasRules bool) {
	const instruction = "the node will not start until you convert the ACL rules: millrace config import %s > rules.yaml"
	var file *imported.Option
	for _, n := range c.listKeys("authorization.sources") {
		path := "authorization.sources." + n
		if !c.isEnabled(path) {
			continue
		}
		kind, name := c.find(path+".type"), c.find(path+".path")
		if kind.Take("") != "file" || name == nil || file != nil {
			c.findFirst(path).Refuse("only a single ACL file is supported as an authorization source; rewrite these rules as Millrace ACL rules (docs/authorization.md), and remove the source")
			c.noteRest(path, "not imported: it belongs to an unsupported authorization source")
			continue
		}
		file, hasRules = name, true
		file.Note(instruction, c.takePath(file))
	}
	if o := c.find("authorization.sources"); o != nil && o.Value == emptyList {
		o.Take("")
	} else if c.findFirst("authorization.sources") == nil { // the default source is acl.conf
		name := filepath.Join(filepath.Dir(c.file), "acl.conf")
		if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
			c.Note(c.file, "authorization.sources", "EMQX reads %s by default, but that file does not exist; if your installation has an acl.conf, import it and set access.rules", name)
		} else {
			hasRules = true
			c.Note(c.file, "authorization.sources", "EMQX reads acl.conf by default; "+instruction, name)
		}
	}
	switch o := c.find("authorization.no_match"); o.Take("allow") {
	case "allow":
	case "deny":
		if !hasRules {
			o.Note("the node will not start until you write the ACL rules to rules.yaml (docs/authorization.md)")
		}
		hasRules = true
	default:
		o.Refuse("expected allow or deny")
	}
	if hasRules {
		c.Set(file, "access.rules", "rules.yaml")
	}
	return hasRules
}

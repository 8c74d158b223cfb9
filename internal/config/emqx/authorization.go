package emqx

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/config/imported"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// translateAuthorization translates the authorization sources, and reports whether they restrict
// clients. If one is a file, the node refuses to start until that file has been imported too.
func (c *converter) translateAuthorization() (hasRules bool) {
	const instruction = "the node will not start until you convert the ACL rules: millrace config import %s > rules.yaml"
	defaultFile := filepath.Join(filepath.Dir(c.file), "acl.conf")
	c.requireProfile(defaultFile)
	var file *imported.Option
	var order []string
	for _, n := range c.listKeys("authorization.sources") {
		path := "authorization.sources." + n
		if !c.isEnabled(path) {
			continue
		}
		source := mapValues("file", "rules", "http", "http", "postgresql", "postgresql")(c.find(path + ".type").Take(""))
		switch name := c.find(path + ".path"); {
		case source == "" || source == "rules" && name == nil || slices.Contains(order, source):
			c.findFirst(path).Refuse("only one ACL file, one PostgreSQL database and one HTTP service are supported as authorization sources; move these rules to one of them (docs/security/external-auth.md), and remove the source")
			c.noteRest(path, "not imported: it belongs to an unsupported authorization source")
		case source == "http":
			c.translateHTTP(path+".", "access.authorization.http.", operationPlaceholders)
		case source == "postgresql":
			c.translatePostgreSQL(path+".", "acl_query", clientPlaceholders)
		default:
			file, hasRules = name, true
			file.Note(instruction, c.takePath(file))
			c.requireProfile(c.takePath(file))
		}
		order = append(order, source)
	}
	if slices.Contains(order, "http") || slices.Contains(order, "postgresql") {
		c.translateSourceChain(order, file)
		return true
	}
	if o := c.find("authorization.sources"); o != nil && o.Value == emptyList {
		o.Take("")
	} else if c.findFirst("authorization.sources") == nil { // the default source is acl.conf
		hasRules = true // also if the file is not here, because even the stock file denies topics
		c.Note(c.file, "authorization.sources", "EMQX reads acl.conf by default; "+instruction, defaultFile)
	}
	switch o := c.find("authorization.no_match"); o.Take("allow") {
	case "allow":
		if o == nil && !hasRules {
			c.findFirst("authorization.sources").Refuse("without a source, authorization.no_match decides, whose default depends on the version of EMQX; set it to allow or deny")
		}
	case "deny":
		if !hasRules {
			o.Note("the node will not start until you write the ACL rules to rules.yaml (docs/security/authorization.md)")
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

// requireProfile refuses the import if an ACL file shows that this EMQX has security profiles, and
// the profile is unknown. It also affects listeners and authentication.
func (c *converter) requireProfile(aclFile string) {
	info, err := os.Stat(aclFile)
	if c.SecurityProfile != "" || err != nil || !info.Mode().IsRegular() {
		return
	}
	text, _ := textfile.Read(aclFile) // the import of that file reports errors
	if bytes.Contains(text, []byte("security_profile")) {
		c.Add(aclFile, "security_profile", "").Refuse("%v", errNoProfile)
		c.SecurityProfile = Legacy // one refusal is enough
	}
}

// translateSourceChain sets what applies only with an external source. file may be nil.
func (c *converter) translateSourceChain(order []string, file *imported.Option) {
	if file == nil {
		order = slices.Insert(order, 0, "rules")
	} else {
		c.Set(file, "access.rules", "rules.yaml")
	}
	c.SetList(nil, "access.authorization.order", order)
	if o := c.find("authorization.no_match"); o != nil {
		c.SetString(o, "access.authorization.no_match")
	} else {
		c.Note(c.file, "authorization.no_match", "operations that no source allows are denied; if your EMQX allows them, set access.authorization.no_match to allow")
	}
	c.SetString(c.find("authorization.cache.ttl"), "access.cache.ttl")
	if len(c.takeList("authorization.cache.excludes")) > 0 || !c.find("authorization.cache.enable").TakeBool(true) {
		c.Set(nil, "access.cache.ttl", "0s")
		c.Note(c.file, "authorization.cache", "no decision is cached, so each publish waits for a request")
	}
}

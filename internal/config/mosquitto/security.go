package mosquitto

import (
	"cmp"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// plugin holds the options of one Mosquitto plugin.
type plugin struct {
	block
	name     string // name from the plugin_load line; otherwise empty
	file     string
	isGoAuth bool // whether it is mosquitto-go-auth
	global   bool // whether the plugin applies to all listeners

	// users and rules are the options that name the plugin's password file and ACL file. Each is
	// nil if the plugin has no such file.
	users, rules *imported.Option
}

// policy is the authentication and authorization of one listener.
type policy struct {
	*listener
	anonymous    bool
	goAuth       *plugin          // nil if the listener does not use mosquitto-go-auth
	users, rules *imported.Option // options that name the password and ACL files; nil if not set
}

// restricts reports whether the listener restricts clients beyond the TLS handshake, through
// authentication, ACL rules or a certificate revocation list.
func (p *policy) restricts() bool {
	return !p.anonymous || p.users != nil || p.rules != nil || p.identity || p.crl != nil || p.goAuth != nil
}

// assignPlugin records which listeners a plugin applies to.
func (c *converter) assignPlugin(at *cursor, o *imported.Option) {
	p := &plugin{block: block{start: o}, file: o.Take("")}
	switch canonicalName(o.Name) {
	case "plugin_use":
		i := slices.IndexFunc(c.plugins, func(p *plugin) bool { return p.name == o.Value })
		if i < 0 || at.listener == c.listeners[0] {
			o.Refuse("this option must come after both a 'listener' line and the 'plugin_load' line that defines this plugin name")
			return
		}
		at.plugin = c.plugins[i]
		at.listener.plugins = append(at.listener.plugins, at.plugin)
		return
	case "plugin_load":
		p.name, p.file, _ = strings.Cut(o.Value, " ")
	case "global_plugin":
		p.global = true
	default:
		p.global = c.securityBlock(at, o) == &c.global
		if !p.global {
			at.listener.plugins = append(at.listener.plugins, p)
		}
	}
	at.plugin = p
	c.plugins = append(c.plugins, p)
}

const sqlitePlugin = "mosquitto_persist_sqlite"

// kind returns the name of the plugin's file, without its directory and extensions.
func (p *plugin) kind() string {
	base := path.Base(strings.ReplaceAll(strings.TrimSpace(p.file), `\`, "/"))
	kind, _, _ := strings.Cut(base, ".")
	return kind
}

// translateOptions handles the options of a plugin. If the plugin ships with Mosquitto, it finds
// the files that the plugin reads. Any other plugin except mosquitto-go-auth is refused, because it
// may authenticate or authorize clients.
func (p *plugin) translateOptions() {
	var required string
	switch p.kind() {
	case "mosquitto_password_file":
		required = "plugin_opt_password_file"
		p.users = p.find(required)
	case "mosquitto_acl_file":
		required = "plugin_opt_acl_file"
		p.rules = p.find(required)
	case "mosquitto_dynamic_security":
		required = "plugin_opt_config_file"
		p.users, p.rules = p.find(required), p.find(required)
		p.users.Note("Millrace reads this file at startup and on reload, but does not accept mosquitto_ctrl commands to change it")
		p.find("plugin_opt_password_init_file").Note("has no effect once the file named by plugin_opt_config_file exists")
	case "go-auth":
		required, p.isGoAuth = "plugin_opt_backends", true
	case sqlitePlugin:
		p.start.Note("sessions.durable stays on, but the plugin's SQLite file cannot be imported; copy the retained messages with an MQTT bridge (docs/get-started/migration.md)")
		for _, o := range p.options {
			o.Ignore(noStoreSetting)
		}
		return
	case "mosquitto_sparkplug_aware":
		for _, o := range append([]*imported.Option{p.start}, p.options...) {
			o.Ignore("Millrace does not load plugins; omitting this plugin does not affect access control")
		}
		return
	default:
		p.start.Refuse("plugins are not supported, and this one may control access; remove the plugin and its options, and configure access.http, access.jwt or access.rules instead")
		for _, o := range p.options {
			o.Refuse("this option belongs to an unsupported plugin")
		}
		return
	}
	if p.find(required) == nil {
		p.start.Refuse("%s is missing; add it below this line", required)
	}
}

// findPolicy returns the effective policy of a listener, combining the global options, the
// listener's options and its plugins.
func (c *converter) findPolicy(l *listener) *policy {
	p := &policy{listener: l, anonymous: l.localOnly}
	for _, o := range []*imported.Option{c.global.find("allow_anonymous"), l.find("allow_anonymous"), l.find("listener_allow_anonymous")} {
		p.anonymous = o.TakeBool(p.anonymous)
	}
	if own := l.find("allow_anonymous"); own.TakeBool(p.anonymous) != p.anonymous {
		own.Refuse("this option contradicts listener_allow_anonymous; remove one of the two")
	}
	for _, b := range []*block{&c.global, &l.block} {
		addSource(&p.users, b.find("password_file"))
		addSource(&p.rules, b.find("acl_file"))
	}
	for _, plugin := range c.plugins {
		if plugin.global || slices.Contains(l.plugins, plugin) {
			addSource(&p.users, plugin.users)
			addSource(&p.rules, plugin.rules)
			if plugin.isGoAuth { // it also checks clients without a username
				p.goAuth, p.anonymous = plugin, false
			}
		}
	}
	return p
}

// addSource stores o in *source, or refuses o if *source already names another file.
func addSource(source **imported.Option, o *imported.Option) {
	if o == nil {
		return
	}
	o.Take("")
	if *source == nil {
		*source = o
	} else if (*source).Value != o.Value {
		o.Refuse("%s at %s names a different file than this line does, but Millrace supports only one file of this kind; merge the two files", (*source).Name, (*source).Place)
	}
}

func replacesClientID(o *imported.Option) bool {
	return o.Name == "use_username_as_clientid" && o.Value == "true"
}

// translateSecurity writes the access section and the login setting of each listener.
func (c *converter) translateSecurity(open []*listener, file string) {
	for _, p := range c.plugins {
		p.translateOptions()
	}
	var restricted, unrestricted []*policy
	prefix := c.global.find("clientid_prefixes")
	if strings.ContainsAny(prefix.Take(""), "*$") {
		prefix.Refuse("a prefix with * or $ is not supported; shorten it")
	} else if prefix != nil && slices.ContainsFunc(c.Options, replacesClientID) {
		prefix.Refuse("with use_username_as_clientid, Millrace would check the username instead of the client's own ID; remove this line")
	} else if prefix != nil {
		c.Set(prefix, "access.client_id_pattern", strconv.Quote(prefix.Value+"*"))
	}
	for _, l := range open {
		if p := c.findPolicy(l); p.restricts() || prefix != nil {
			restricted = append(restricted, p)
		} else {
			unrestricted = append(unrestricted, p)
		}
	}
	anonymous := len(restricted) == 0 || slices.ContainsFunc(restricted, func(p *policy) bool { return p.anonymous && !p.identity })
	c.Set(nil, "access.anonymous", strconv.FormatBool(anonymous))
	c.translateBindings(slices.Concat(restricted, unrestricted))
	if len(restricted) == 0 {
		return
	}
	for _, p := range unrestricted {
		c.Set(p.start, p.key+"login", "off")
	}
	for _, p := range restricted {
		if p.identity {
			c.Set(p.start, "access.certificate_user", "common_name")
			c.Set(p.start, p.key+"login", "certificate")
		} else if anonymous && !p.anonymous {
			c.Set(p.start, p.key+"login", "required")
		}
	}
	users, rules := c.translateFiles(restricted)
	checkCertificateUsers(restricted)
	switch {
	case c.translateGoAuth(restricted), users != nil:
	case anonymous:
		rules.Note("without a password file, a client that sends a user name is treated as anonymous; add users with `millrace user add NAME`")
	case !slices.ContainsFunc(restricted, func(p *policy) bool { return p.identity }):
		c.Note(file, "allow_anonymous", "anonymous clients are rejected and there is no password file; add users with `millrace user add NAME`")
	}
}

// translateFiles sets the password file, the ACL file and the CRL. A node has one of each, so the
// listeners that use them must agree.
func (c *converter) translateFiles(all []*policy) (users, rules *imported.Option) {
	const conflict = "this listener has different users or ACL rules than the listener at %s; use the same password file and ACL file for both (after the import, you can restrict a rule with `listeners: [NAME]`)"
	var crl *imported.Option
	var withPasswords *policy
	for _, p := range all {
		addSource(&crl, p.crl)
		if p.rules.Take("") != all[0].rules.Take("") {
			p.start.Refuse(conflict, all[0].start.Place)
		}
		if p.identity { // Mosquitto checks no password with use_identity_as_username
			continue
		}
		withPasswords = cmp.Or(withPasswords, p)
		if p.users.Take("") != withPasswords.users.Take("") {
			p.start.Refuse(conflict, withPasswords.start.Place)
		}
	}
	users, rules = cmp.Or(withPasswords, all[0]).users, all[0].rules
	for _, p := range all {
		if p.identity && p.users.Take("") != users.Take("") {
			p.users.Note("has no effect: with use_identity_as_username, neither Mosquitto nor Millrace checks passwords")
		}
	}
	checkExtension(users, ".json")
	checkExtension(rules, ".json", ".yaml", ".yml")
	c.SetString(users, "access.users")
	c.SetString(rules, "access.rules")
	c.SetString(crl, "access.crl")
	crl.Note("revoked certificates are rejected on all listeners; if the CRL of a CA is missing or expired, Mosquitto rejects that CA's certificates, but Millrace does not")
	return users, rules
}

// checkExtension refuses a file whose extension would make a node parse it in the wrong format.
func checkExtension(o *imported.Option, reserved ...string) {
	if o == nil {
		return
	}
	extension := strings.ToLower(path.Ext(o.Value))
	if canonicalName(o.Name) == "plugin_opt_config_file" {
		if extension != ".json" {
			o.Refuse("a dynamic security file must have the extension .json; rename the file")
		}
	} else if slices.Contains(reserved, extension) {
		o.Refuse("Millrace would parse this file in the wrong format because of its extension %s; give the file a different extension", extension)
	}
}

// checkCertificateUsers refuses the import if listeners that require client certificates have
// different values of use_identity_as_username. Millrace cannot express that, because
// access.certificate_user applies to all listeners.
func checkCertificateUsers(all []*policy) {
	var first *policy
	for _, p := range all {
		if !p.find("require_certificate").TakeBool(false) {
			continue
		}
		first = cmp.Or(first, p)
		if first.identity != p.identity {
			p.start.Refuse("this listener and the listener at %s have different values for use_identity_as_username; use the same value on both, because the Millrace equivalent (access.certificate_user) applies to all listeners", first.start.Place)
		}
	}
}

// translateBindings translates mount_point and use_username_as_clientid.
func (c *converter) translateBindings(all []*policy) {
	hasRules := slices.ContainsFunc(all, func(p *policy) bool { return p.rules != nil || p.goAuth != nil })
	for _, p := range all {
		switch o := p.find("mount_point"); {
		case o == nil:
		case hasRules:
			o.Refuse("Mosquitto's ACL rules include the mount point, but those of a tenant do not; remove this line, and after the import set %stenant and adapt the rules (docs/security/tenants.md)", p.key)
		case strings.Contains(o.Value, "$"):
			o.Refuse("a mount point becomes the name of a tenant, and must not contain $")
		default:
			c.SetTenant(o, p.key, o.Value)
			c.mountPoints = append(c.mountPoints, o)
		}
		switch o := p.find("use_username_as_clientid"); {
		case !o.TakeBool(false):
		case p.anonymous && p.users == nil && !p.identity:
			o.Refuse("Millrace uses only a verified name as a client ID; add a password file, or remove this line")
		default:
			c.Set(o, p.key+"client_id", "username")
		}
	}
}

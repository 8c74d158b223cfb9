package mosquitto

import (
	"path"
	"slices"
	"strconv"
	"strings"
)

// securityOptions is who is let in, and what they may do: for all listeners, or for one.
type securityOptions struct {
	anonymous    string // "true", "false"; "" where nothing was said
	users, rules string // files
	other        bool   // a plugin decides that is none of Mosquitto's own
}

// over gives what counts where s says something, and base the rest.
func (s securityOptions) over(base securityOptions) securityOptions {
	return securityOptions{anonymous: orBase(s.anonymous, base.anonymous), users: orBase(s.users, base.users), rules: orBase(s.rules, base.rules), other: s.other || base.other}
}

func orBase(value, base string) string {
	if value == "" {
		return base
	}
	return value
}

// plugin is one that Mosquitto loads.
type plugin struct {
	kind string           // dynamic_security, password_file or acl_file; "" another one
	to   *securityOptions // what it decides about
}

// scope gives what an option is about that is for one listener or for all.
func (c *converter) scope(o option) *securityOptions {
	if c.perListener {
		return &c.listener(o).security
	}
	return &c.security
}

func (c *converter) ofAccess(o option) bool {
	switch o.word {
	case "per_listener_settings":
		c.perListener = isTrue(o.value)
	case "allow_anonymous":
		c.scope(o).anonymous = strconv.FormatBool(isTrue(o.value))
	case "listener_allow_anonymous":
		c.listener(o).security.anonymous = strconv.FormatBool(isTrue(o.value))
	case "password_file":
		c.scope(o).users = o.value
	case "acl_file":
		c.scope(o).rules = o.value
	case "plugin", "auth_plugin", "global_plugin", "plugin_load", "plugin_use":
		c.ofPlugin(o)
	default:
		return c.pluginOption(o)
	}
	return true
}

// ofPlugin notes which plugin decides about what. Those of Mosquitto do what settings do.
func (c *converter) ofPlugin(o option) {
	switch o.word {
	case "plugin_use":
		p, ok := c.plugins[o.value]
		if !ok {
			c.note(o, "no plugin of this name was loaded")
			return
		}
		l := &c.listener(o).security
		*l = l.over(*p.to)
		return
	case "plugin_load":
		name, file, _ := strings.Cut(o.value, " ")
		c.plugin = plugin{kindOf(file), new(securityOptions)}
		if c.plugins == nil {
			c.plugins = map[string]plugin{}
		}
		c.plugins[name] = c.plugin
	case "global_plugin":
		c.plugin = plugin{kindOf(o.value), &c.security}
	default:
		c.plugin = plugin{kindOf(o.value), c.scope(o)}
	}
	if c.plugin.kind == "" {
		c.plugin.to.other = true
		c.note(o, "no equal: access.http asks a server of yours about clients")
	}
}

func kindOf(file string) string {
	for _, kind := range []string{"dynamic_security", "password_file", "acl_file"} {
		if strings.Contains(path.Base(strings.ReplaceAll(file, `\`, "/")), kind) {
			return kind
		}
	}
	return ""
}

func (c *converter) pluginOption(o option) bool {
	word, ok := strings.CutPrefix(o.word, "plugin_opt_")
	if !ok {
		if word, ok = strings.CutPrefix(o.word, "auth_opt_"); !ok {
			return false
		}
	}
	switch to := c.plugin.to; {
	case c.plugin.kind == "password_file" && word == "password_file":
		to.users = o.value
	case c.plugin.kind == "acl_file" && word == "acl_file":
		to.rules = o.value
	case c.plugin.kind == "dynamic_security" && word == "config_file":
		to.users, to.rules = o.value, o.value
		c.note(o, "taken as it is; mosquitto_ctrl cannot change it here, a reload reads it again")
	}
	return true
}

// secure writes the section access, and what of it differs between listeners. What a node cannot
// tell apart is refused: no port is to let in more than it did.
func (c *converter) secure(all []*listener, local bool) {
	guarded := map[*listener]securityOptions{}
	for _, l := range all {
		s := l.security.over(c.security)
		if s.anonymous == "" {
			s.anonymous = strconv.FormatBool(local)
		}
		if s != (securityOptions{anonymous: "true"}) || l.identity {
			guarded[l] = s
		}
	}
	anonymous := len(guarded) == 0
	var first *listener
	for _, l := range all {
		s, ok := guarded[l]
		if !ok {
			continue
		}
		if first == nil {
			first = l
		}
		anonymous = anonymous || s.anonymous == "true"
		switch one := guarded[first]; {
		case s.users != one.users, s.rules != one.rules, s.other != one.other:
			c.refuse(l.place, "it has other users or rules than %s. A node has one file of users for all listeners, and one of rules, which may say `listeners: [NAME]`: give both the same files first", first.where())
		}
	}
	c.Set("access.anonymous", strconv.FormatBool(anonymous))
	for _, l := range all {
		if s, ok := guarded[l]; !ok && len(guarded) > 0 {
			c.Set("listeners."+l.name+".login", "off")
		} else if ok && anonymous && s.anonymous == "false" {
			c.Set("listeners."+l.name+".login", "required")
		}
	}
	if first == nil {
		return
	}
	s := guarded[first]
	if s.users != "" {
		c.Set("access.users", strconv.Quote(s.users))
	}
	if s.rules != "" {
		c.Set("access.rules", strconv.Quote(s.rules))
	}
	c.certificates(all)
	if s.users == "" && anonymous && s.rules != "" {
		c.Notes = append(c.Notes, "without a password file the names that clients give count for nothing here: rules for users need users (millrace user add)")
	}
	if s.anonymous == "false" && s.users == "" && !slices.ContainsFunc(all, func(l *listener) bool { return l.identity }) {
		c.Notes = append(c.Notes, "nobody comes in without a name until there are users: millrace user add NAME")
	}
}

// certificates says whether they name their owners, which listeners that ask for them have to agree
// on: where they do not, a password is wanted too.
func (c *converter) certificates(all []*listener) {
	var first *listener
	for _, l := range all {
		switch {
		case !l.require && !l.identity:
		case first == nil:
			if first = l; l.identity {
				c.Set("access.certificate_user", "common_name")
			}
		case first.identity != l.identity:
			c.refuse(l.place, "use_identity_as_username differs from %s, and access.certificate_user is for all", first.where())
		}
	}
}

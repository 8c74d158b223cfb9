package mosquitto

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// option returns an option of the plugin by its name without auth_opt_, or nil.
func (p *plugin) option(name string) *imported.Option { return p.find("plugin_opt_" + name) }

// translateGoAuth translates the files, PostgreSQL and HTTP backends of mosquitto-go-auth. It
// reports whether the listeners use the plugin. Result.Finish refuses the options that it leaves.
func (c *converter) translateGoAuth(all []*policy) bool {
	i := slices.IndexFunc(all, func(p *policy) bool { return p.goAuth != nil })
	if i < 0 {
		return false
	}
	p := all[i].goAuth
	if slices.ContainsFunc(all, func(l *policy) bool { return l.goAuth != p || l.users != nil || l.rules != nil }) {
		p.start.Refuse("this plugin must be the only source of users and ACL rules on all listeners that restrict clients; remove the other sources")
	}
	p.start.Note(imported.DraftNote, "mosquitto-go-auth")
	backends := p.option("backends")
	for name := range strings.SplitSeq(backends.Take(""), ",") {
		name = strings.TrimSpace(name)
		switch name {
		case "files":
			c.translateGoAuthFiles(p)
		case "postgres":
			c.translateGoAuthPostgreSQL(p)
		case "http":
			c.translateGoAuthHTTP(p)
		default:
			backends.Refuse("the backend %q is not supported; use files, postgres or http", name)
		}
	}
	if o := p.option("check_prefix"); o.TakeBool(false) {
		o.Refuse("a prefix of the user name cannot select the backend; remove this line if every backend may accept every user")
	}
	special := p.find("auth_plugin_deny_special_chars")
	if !special.TakeBool(true) {
		special.Note("Millrace always denies access to clients with + or # in their username or client ID")
	}
	c.translateGoAuthCache(p)
	for _, o := range p.options {
		switch name := strings.TrimPrefix(canonicalName(o.Name), "plugin_opt_"); {
		case o.Handled():
		case strings.HasPrefix(name, "log_"):
			o.Ignore(noLogSetting)
		case strings.HasPrefix(name, "hasher"), strings.HasPrefix(name, "pg_hasher"), strings.HasPrefix(name, "files_hasher"):
			o.Note("not needed: each hash names its algorithm and cost")
		case strings.HasPrefix(name, "cache"), strings.HasSuffix(name, "_cache_seconds"), strings.HasSuffix(name, "_jitter_seconds"):
			o.Note("see access.cache")
		case name == "retry_count", name == "pg_connect_tries", name == "pg_max_life_time", name == "http_timeout":
			o.Ignore(noTuning)
		}
	}
	p.start.Note("subscriptions are rechecked only at a reconnect; run `millrace access invalidate USER` after a change")
	return true
}

func (p *plugin) hasSeveralBackends() bool {
	return strings.Contains(p.option("backends").Take(""), ",")
}

// translateGoAuthCache keeps a revoked permission from lasting longer than under the plugin.
func (c *converter) translateGoAuthCache(p *plugin) {
	if !p.option("cache").TakeBool(false) {
		c.Set(p.start, "access.cache.ttl", "0s")
		p.start.Note("as in the plugin, no answer of a database or HTTP service is cached; for more throughput, raise access.cache.ttl")
		return
	}
	seconds := p.option("acl_cache_seconds")
	c.Set(seconds, "access.cache.ttl", fmt.Sprintf("%ds", seconds.TakeInt(30)))
}

func (c *converter) translateGoAuthFiles(p *plugin) {
	users, rules := p.option("files_password_path"), p.option("files_acl_path")
	if users == nil && rules == nil {
		p.start.Refuse("the files backend needs auth_opt_files_password_path or auth_opt_files_acl_path; add one")
	}
	encoding := cmp.Or(p.option("files_hasher_salt_encoding"), p.option("hasher_salt_encoding"))
	if users != nil && encoding.Take("base64") != "base64" {
		encoding.Refuse("the salts in a password file must be in Base64; encode the fourth field of each hash, and set auth_opt_files_hasher_salt_encoding base64")
	}
	p.option("disable_superuser").TakeBool(false) // this backend has no superusers
	checkExtension(users, ".json")
	c.SetString(users, "access.users")
	if rules == nil {
		return
	}
	text := string(readNamedFile(rules))
	owners := listRuleOwners(text)
	if len(owners) == 0 && p.hasSeveralBackends() {
		rules.Note("not needed: the file has no rules, so the other backends decide")
		return
	}
	const header = "# mosquitto-go-auth"
	first, _, _ := strings.Cut(text, "\n")
	if strings.TrimSpace(first) != header {
		rules.Refuse("the plugin and Mosquitto interpret an ACL file differently; to select the plugin's meaning, add %q as the first line of %s", header, rules.Value)
	}
	checkExtension(rules, ".json", ".yaml", ".yml")
	c.SetString(rules, "access.rules")
	if users == nil {
		return
	}
	known := map[string]bool{"": true}
	for line := range strings.Lines(string(readNamedFile(users))) {
		name, _, _ := strings.Cut(line, ":")
		known[name] = true
	}
	for _, name := range owners {
		if !known[name] {
			rules.Refuse("the user %q is not in the password file, so the plugin skips its rules but Millrace would apply them; remove them from %s", name, rules.Value)
		}
	}
}

// listRuleOwners returns the users that have rules in an ACL file, with "" for all users.
func listRuleOwners(text string) (owners []string) {
	user := ""
	for line := range strings.Lines(text) {
		switch words := strings.Fields(line); {
		case len(words) == 0 || words[0][0] == '#':
		case words[0] == "user":
			user = strings.TrimSpace(strings.TrimSpace(line)[len("user"):])
		case words[0] == "topic":
			owners = append(owners, user)
		default:
			owners = append(owners, "")
		}
	}
	return slices.Compact(owners)
}

var goAuthParameters = strings.NewReplacer("$1", "${username}", "$2", "${acc}")

func (c *converter) translateGoAuthPostgreSQL(p *plugin) {
	const to = "access.postgresql."
	parameters := url.Values{"sslmode": {"verify-full"}}
	for _, name := range []string{"sslmode", "sslcert", "sslkey", "sslrootcert"} {
		if o := p.option("pg_" + name); o != nil {
			parameters.Set(name, o.Take(""))
		}
	}
	u := url.URL{
		Scheme: "postgres", User: url.UserPassword(p.option("pg_user").Take(""), p.option("pg_password").Take("")),
		Host: net.JoinHostPort(p.option("pg_host").Take("localhost"), p.option("pg_port").Take("5432")),
		Path: "/" + p.option("pg_dbname").Take(""), RawQuery: parameters.Encode(),
	}
	c.Set(p.start, to+"url", strconv.Quote(u.String()))
	if query := p.option("pg_userquery").Take(""); query != "" {
		c.Set(p.start, to+"user_query", strconv.Quote(goAuthParameters.Replace(query)))
	}
	if query := p.option("pg_superquery").Take(""); !p.option("disable_superuser").TakeBool(false) && query != "" {
		c.Set(p.start, to+"superuser_query", strconv.Quote(goAuthParameters.Replace(query)))
	}
	if o := p.option("pg_aclquery"); o != nil {
		c.Set(o, to+"acl_query", strconv.Quote(goAuthParameters.Replace(o.Take(""))))
	}
	c.SetString(cmp.Or(p.option("pg_hasher_salt_encoding"), p.option("hasher_salt_encoding")), to+"salt_encoding")
}

func (c *converter) translateGoAuthHTTP(p *plugin) {
	const login, acl = "access.http.", "access.authorization.http."
	if p.option("http_host") == nil || p.option("http_getuser_uri") == nil || p.option("http_aclcheck_uri") == nil {
		p.start.Refuse("the http backend needs auth_opt_http_host, auth_opt_http_getuser_uri and auth_opt_http_aclcheck_uri; add them")
	}
	base := "://" + strings.TrimSuffix(net.JoinHostPort(p.option("http_host").Take(""), p.option("http_port").Take("")), ":")
	if verifies := p.option("http_verify_peer").TakeBool(false); !p.option("http_with_tls").TakeBool(false) {
		base = "http" + base
	} else {
		base = "https" + base
		if !verifies {
			p.option("http_with_tls").Note("Millrace always verifies the server's certificate")
		}
	}
	c.Set(p.start, login+"url", strconv.Quote(base+p.option("http_getuser_uri").Take("")))
	c.SetList(nil, login+"fields", []string{"username=${username}", "password=${password}", "clientid=${clientid}"})
	if path := p.option("http_superuser_uri").Take(""); !p.option("disable_superuser").TakeBool(false) && path != "" {
		c.Set(p.start, login+"superuser_url", strconv.Quote(base+path))
		if p.hasSeveralBackends() { // the plugin also asks about the users of other backends
			c.Set(p.start, acl+"superuser_url", strconv.Quote(base+path))
		}
	}
	c.Set(p.start, acl+"url", strconv.Quote(base+p.option("http_aclcheck_uri").Take("")))
	c.SetList(nil, acl+"fields", []string{"username=${username}", "clientid=${clientid}", "topic=${topic}", "acc=${acc}"})
	c.Set(nil, acl+"wildcards", "false")
	p.option("http_aclcheck_uri").Note("the service is asked about each filter, not each message, so filters with wildcards are denied; set %swildcards to true if it approves a filter only when every matching topic is allowed", acl)
	if o := p.option("http_method"); o.Take("POST") != "POST" {
		o.Refuse("only POST is supported; remove this line")
	}
	for _, to := range []string{login, acl} {
		mode := p.option("http_response_mode")
		c.Set(mode, to+"response", strconv.Quote(mode.Take("status")))
		c.SetString(p.option("http_params_mode"), to+"encoding")
		if o := p.option("http_user_agent"); o != nil {
			c.Set(o, to+"headers", fmt.Sprintf("{User-Agent: %q}", o.Take("")))
		}
	}
}

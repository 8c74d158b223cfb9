package emqx

import (
	"cmp"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// The placeholders that have the same meaning in Millrace, as regular expressions.
const (
	loginPlaceholders     = "username|clientid|peerhost|peerport|proto_name|cert_subject|cert_common_name"
	clientPlaceholders    = loginPlaceholders + `|client_attrs\.[\w-]+`
	operationPlaceholders = clientPlaceholders + "|topic|action|access|qos|retain"
)

var placeholder = regexp.MustCompile(`\$\{[^}]*\}?`)

// takeTemplate returns the value of an option, and refuses it if it has other placeholders.
func takeTemplate(o *imported.Option, allowed string) string {
	supported := regexp.MustCompile(`^\$\{(` + allowed + `)\}$`)
	for _, found := range placeholder.FindAllString(o.Take(""), -1) {
		if !supported.MatchString(found) {
			o.Refuse("the placeholder %s is not supported here; remove it", found)
		}
	}
	return o.Take("")
}

// translateHTTP translates an HTTP authenticator or authorization source so that the service
// receives the same request. to is the prefix of the settings.
func (c *converter) translateHTTP(from, to, placeholders string) {
	url, method := c.find(from+"url"), c.find(from+"method")
	if takeTemplate(url, placeholders) == "" {
		c.findFirst(strings.TrimSuffix(from, ".")).Refuse("'url' is missing; add it")
		return
	}
	c.SetString(url, to+"url")
	post := strings.EqualFold(method.Take("post"), "post")
	c.Set(method, to+"method", strconv.Quote(strings.ToUpper(method.Take("post"))))
	var fields, headers []string
	for _, key := range c.listKeys(from + "body") {
		if o := c.find(from + "body." + key); o != nil { // nested values are refused as unknown
			fields = append(fields, key+"="+takeTemplate(o, placeholders))
		}
	}
	c.SetList(url, to+"fields", fields)
	for _, o := range c.findAll(from + "headers") {
		name := strings.ToLower(strings.TrimPrefix(o.Name, from+"headers."))
		switch value := takeTemplate(o, placeholders); {
		case name == "authorization" && to == "access.http." && !strings.Contains(value, "${"):
			c.SetString(o, to+"authorization")
		case name == "content-type" && (!post || strings.HasPrefix(value, "application/json")), value == emptyObject:
		case name == "content-type" && strings.HasPrefix(value, "application/x-www-form-urlencoded"):
			c.Set(o, to+"encoding", "form")
		case name == "content-type":
			o.Refuse("this encoding is not supported; use application/json or application/x-www-form-urlencoded")
		case name == "connection", name == "keep-alive":
			o.Ignore(noTuning)
		default:
			headers = append(headers, fmt.Sprintf("%q: %q", name, value))
			c.Set(o, to+"headers", "{"+strings.Join(headers, ", ")+"}")
		}
	}
	c.find(from + "request_timeout").Ignore("see " + to + "timeout")
	c.ignoreTuning(from, "connect_timeout pool_size pool_type enable_pipelining max_retries retry_interval max_inactive")
	c.translateClientTLS(from+"ssl", url, to+"ca")
}

// translatePostgreSQL translates the connection and the query of an authenticator or an
// authorization source.
func (c *converter) translatePostgreSQL(from, setting, placeholders string) {
	const to = "access.postgresql."
	server, query := c.find(from+"server"), c.find(from+"query")
	if server.Take("") == "" || takeTemplate(query, placeholders) == "" {
		c.findFirst(strings.TrimSuffix(from, ".")).Refuse("'server' or 'query' is missing; add it")
	}
	c.SetString(query, to+setting)
	user, password := c.find(from+"username").Take(""), c.find(from+"password").Take("")
	u := url.URL{Scheme: "postgres", Host: server.Take(""), Path: "/" + c.find(from+"database").Take(""), User: url.User(user)}
	if file, ok := strings.CutPrefix(password, "file://"); ok {
		c.Set(server, to+"password_file", strconv.Quote(file))
	} else if password != "" {
		u.User = url.UserPassword(user, password)
	}
	parameters := url.Values{"sslmode": {"disable"}}
	if !c.find(from + "ssl.enable").TakeBool(false) {
		c.noteRest(from+"ssl", "has no effect: TLS is not enabled")
	} else {
		parameters.Set("sslmode", "verify-full")
		for _, pair := range [][2]string{{"cacertfile", "sslrootcert"}, {"certfile", "sslcert"}, {"keyfile", "sslkey"}} {
			if o := c.find(from + "ssl." + pair[0]); o != nil {
				parameters.Set(pair[1], c.takePath(o))
			}
		}
		c.checkClientTLS(from + "ssl")
	}
	u.RawQuery = parameters.Encode()
	c.database = cmp.Or(c.database, u.String())
	if c.database != u.String() {
		server.Refuse("a node uses one PostgreSQL database for users and ACL rules; give both the same server, database, credentials and TLS options")
	}
	c.Set(server, to+"url", strconv.Quote(u.String()))
	if o := c.find(from + "pool_size"); o != nil {
		c.Set(o, to+"max_concurrency", strconv.Itoa(o.TakeInt(8)))
	}
	c.ignoreTuning(from, "auto_reconnect disable_prepared_statements connect_timeout")
}

func (c *converter) translatePasswordHash(from string) {
	const to = "access.postgresql."
	switch name := c.find(from + "name"); name.Take("sha256") {
	case "bcrypt":
		c.find(from + "salt_rounds").Take("") // each hash has its cost
	case "sha256", "sha512":
		c.Set(name, to+"password_hash", name.Take("sha256"))
		c.SetString(c.find(from+"salt_position"), to+"salt_position")
	case "pbkdf2":
		c.Set(name, to+"password_hash", strconv.Quote("pbkdf2-"+replaceValue("sha", "sha1")(c.find(from+"mac_fun").Take(""))))
		c.Set(name, to+"iterations", strconv.Itoa(c.find(from+"iterations").TakeInt(0)))
		c.find(from + "dk_length").Take("") // each hash has its length
	default:
		c.find(from + "salt_position").Take("")
		name.Refuse("this algorithm is not supported; store bcrypt, PBKDF2 or SHA-2 hashes, or use HTTP authentication")
	}
}

package emqx

import (
	"slices"
	"strings"
)

// logins writes who is let in. Without anybody who is asked EMQX lets in everybody.
func (c *converter) logins() {
	ways := []string{"authentication."}
	if c.at("authentication.mechanism").line == 0 {
		ways = nil
		for _, n := range c.below("authentication") {
			ways = append(ways, "authentication."+n+".")
		}
	}
	ways = slices.DeleteFunc(ways, func(way string) bool { return c.value(way+"enable", "true") == "false" })
	if len(ways) == 0 {
		c.Set("access.anonymous", "true")
		c.Note(c.file, "authentication", "there is none, so anybody may connect, as in EMQX: access.anonymous")
		return
	}
	c.Set("access.anonymous", "false")
	for _, way := range ways {
		switch e := c.at(way + "backend"); {
		case c.value(way+"mechanism", "") == "jwt":
			c.tokens(way)
		case e.value == "built_in_database":
			c.note(e, "EMQX has the users in its database. Make them here: millrace user add NAME")
		case e.value == "http":
			c.service(way)
		default:
			c.note(e, "%s has no equal: access.http asks a service of yours, which may look there", e.value)
		}
	}
}

// service is one that is asked about clients: it gets what EMQX would send it.
func (c *converter) service(way string) {
	url := c.at(way + "url")
	if strings.Contains(url.value, "${") {
		c.refuse(url, "what differs by client has to be in body, not in the address")
	}
	c.Set("access.http.url", quoted(url.value))
	c.Set("access.http.method", strings.ToUpper(c.value(way+"method", "post")))
	var fields []string
	for _, key := range c.below(way + "body") {
		fields = append(fields, quoted(key+"="+c.value(way+"body."+key, "")))
	}
	if fields != nil {
		c.Set("access.http.fields", "["+strings.Join(fields, ", ")+"]")
	}
	if e := c.at(way + "headers.authorization"); e.value != "" {
		c.Set("access.http.authorization", quoted(e.value))
	}
}

// tokens takes keys and claims of JSON Web Tokens. A claim that nothing looks at would let in more.
func (c *converter) tokens(way string) {
	switch keys := c.at(way + "endpoint"); {
	case keys.value != "":
		c.Set("access.jwt.keys", quoted(keys.value))
	case c.value(way+"public_key", "") != "":
		c.Set("access.jwt.keys", c.name(c.at(way+"public_key")))
	case c.value(way+"secret_base64_encoded", "false") == "true":
		c.refuse(c.at(way+"secret"), "access.jwt.secret has the secret itself, not in Base64")
	default:
		c.Set("access.jwt.secret", quoted(c.value(way+"secret", "")))
	}
	for _, claim := range c.below(way + "verify_claims") {
		e := c.at(way + "verify_claims." + claim)
		switch {
		case claim == "iss":
			c.Set("access.jwt.issuer", quoted(e.value))
		case claim == "aud":
			c.Set("access.jwt.audience", quoted(e.value))
		case e.value == "${username}":
			c.Set("access.jwt.user_claim", quoted(claim))
		case e.value == "${clientid}":
			c.Set("access.jwt.client_claim", quoted(claim))
		default:
			c.refuse(e, "tokens without this claim would be let in")
		}
	}
}

// rules has the node want a file of rules where EMQX has some: it does not start without.
func (c *converter) rules() {
	wanted := c.at("authorization.no_match")
	wanted.value = strings.TrimSuffix(wanted.value, "allow")
	for _, n := range c.below("authorization.sources") {
		from := "authorization.sources." + n + "."
		if c.value(from+"enable", "true") == "false" {
			continue
		}
		kind := c.at(from + "type")
		if wanted.value = kind.value; kind.value != "file" {
			c.note(kind, "what %s says has to be written as rules (docs/access.md)", kind.value)
			continue
		}
		path := c.at(from + "path")
		c.note(path, "make the rules of it: millrace config import %s > rules.yaml", strings.Trim(c.name(path), `"`))
	}
	if wanted.value != "" {
		c.Set("access.rules", "rules.yaml")
		c.note(wanted, "the node starts when the file rules.yaml is there (access.rules)")
	}
}

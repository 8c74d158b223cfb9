package emqx

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// findChain returns the authenticator chain at path, as the paths of its enabled authenticators.
// The value at path is either a list of authenticators or a single one.
func (c *converter) findChain(path string) (chain []string) {
	if o := c.find(path); o != nil && o.Value == emptyList {
		o.Take("")
	}
	for _, key := range c.listKeys(path) {
		if _, err := strconv.Atoi(key); err != nil {
			chain = []string{path}
			break
		}
		chain = append(chain, path+"."+key)
	}
	return slices.DeleteFunc(chain, func(authenticator string) bool { return !c.isEnabled(authenticator) })
}

// describeChain returns the options of an authenticator chain without their path prefix, sorted, so
// that chains at different paths can be compared.
func (c *converter) describeChain(chain []string) (options []string) {
	for i, path := range chain {
		for _, o := range c.findAll(path) {
			options = append(options, strconv.Itoa(i)+strings.TrimPrefix(o.Name, path)+"="+o.Value)
		}
	}
	slices.Sort(options)
	return options
}

// translateAuthentication writes the access section and the login setting of each listener. In
// EMQX, a listener's own chain replaces the global one, and an empty chain accepts every client.
func (c *converter) translateAuthentication(listeners []importedListener, hasRules bool) {
	global := c.findChain("authentication")
	var chain []string
	var open, closed []importedListener
	for _, l := range listeners {
		own := c.findChain(l.path + ".authentication")
		if len(own) == 0 {
			own = global
		}
		enable := c.find(l.path + ".enable_authn")
		switch quickDeny := enable.Take("") == "quick_deny_anonymous"; {
		case !quickDeny && !enable.TakeBool(true):
			c.noteRest(l.path+".authentication", "has no effect: enable_authn is false")
			open = append(open, l)
			continue
		case !quickDeny && len(own) == 0 && c.SecurityProfile != Hardened:
			open = append(open, l)
			continue
		case len(own) == 0 && c.SecurityProfile == Hardened:
			c.Add(c.file, l.path, "").Refuse("the hardened profile rejects all clients of a listener without authenticators; add one, disable the listener, or set its enable_authn to false")
		case len(chain) == 0:
			chain = own
			c.translateChain(chain)
		case !slices.Equal(c.describeChain(own), c.describeChain(chain)):
			cmp.Or(c.findFirst(l.path+".authentication"), c.findFirst("authentication"), enable).Refuse(
				"%s authenticates differently from %s; Millrace requires the same authenticators on all listeners", l.path, chain[0])
			fallthrough
		// This listener's authenticators are a copy of the chain that was already translated. Only
		// mark their options as handled.
		case !slices.Equal(own, chain):
			for _, path := range own {
				c.takeList(path)
			}
		}
		closed = append(closed, l)
	}
	if len(global) > 0 && !slices.Equal(global, chain) {
		for _, path := range global {
			c.noteRest(path, "has no effect: no imported listener uses the global authenticators")
		}
	}
	c.translateLogins(open, closed, hasRules)
	c.translateCertificateUser(listeners, len(chain) > 0)
	c.translateClientIDs(listeners, open)
	c.translateMountpoints(listeners, open)
}

// translateLogins sets which listeners accept anonymous clients.
func (c *converter) translateLogins(open, closed []importedListener, hasRules bool) {
	// There are two ways to accept clients without authentication: access.anonymous and `login:
	// off`. If there are ACL rules, use access.anonymous, because `login: off` would also disable
	// the rules, which EMQX applies to such clients too.
	anonymous := len(open) > 0 && (hasRules || len(closed) == 0)
	c.Set(nil, "access.anonymous", strconv.FormatBool(anonymous))
	for _, l := range open {
		place := c.file
		if o := c.findFirst(l.path); o != nil {
			place = o.Place
		}
		c.Note(place, l.path, "accepts every client without authentication, as in EMQX")
		if !anonymous {
			c.Set(nil, l.key+"login", "off")
		} else if hasRules {
			c.Note(place, l.path, "in Millrace, ACL rules that match a user name apply only to authenticated clients; unauthenticated clients are either treated as anonymous or refused")
		}
	}
	for _, l := range closed {
		if anonymous {
			c.Set(nil, l.key+"login", "required")
		}
	}
}

// translateCertificateUser translates mqtt.peer_cert_as_username. In EMQX the certificate only
// supplies the user name. In Millrace it also authenticates the client, which then needs no
// password.
func (c *converter) translateCertificateUser(listeners []importedListener, hasChain bool) {
	switch o := c.find("mqtt.peer_cert_as_username"); {
	case o.Take("disabled") == "disabled":
	case o.Value != "cn":
		o.Refuse("only the value cn (common name) is supported; use cn, and adapt the ACL rules")
	case hasChain && slices.ContainsFunc(listeners, func(l importedListener) bool { return l.verifiesPeer && !c.skipsAuthentication(l) }):
		o.Refuse("Millrace would accept a client with a certificate without checking the authenticators; remove this option, or set enable_authn = false on the listeners that request certificates")
	default:
		c.Set(o, "access.certificate_user", "common_name")
	}
}

func (c *converter) skipsAuthentication(l importedListener) bool {
	return c.find(l.path+".enable_authn").Take("true") == "false"
}

// translateChain translates the authenticators, and keeps their order.
func (c *converter) translateChain(chain []string) {
	order := []string{"certificate"}
	for _, path := range chain {
		first := c.findFirst(path)
		method := map[[2]string]string{
			{"jwt", ""}: "jwt", {"password_based", "built_in_database"}: "users", {"password_based", "http"}: "http",
			{"password_based", "postgresql"}: "postgresql",
		}[[2]string{c.find(path + ".mechanism").Take(""), c.find(path + ".backend").Take("")}]
		switch {
		case method == "":
			first.Refuse("this authenticator is not supported; replace it with built_in_database, postgresql, http or jwt")
			c.noteRest(path, "not imported: it belongs to an authenticator that was refused")
		case slices.Contains(order, method):
			first.Refuse("a node supports only one authenticator of each kind; remove one of the two")
			c.noteRest(path, "not imported: it belongs to an authenticator that was refused")
		case method == "jwt":
			c.translateJWT(path + ".")
		case method == "http":
			c.translateHTTP(path+".", "access.http.", loginPlaceholders+"|password")
		case method == "postgresql":
			c.translatePostgreSQL(path+".", "user_query", loginPlaceholders)
			c.translatePasswordHash(path + ".password_hash_algorithm.")
		default:
			c.translateDatabase(path + ".")
		}
		order = append(order, method)
	}
	for _, method := range []string{"jwt", "users", "postgresql", "http"} {
		if !slices.Contains(order, method) {
			order = append(order, method)
		}
	}
	c.SetList(nil, "access.order", order)
}

func (c *converter) translateDatabase(from string) {
	hash, flag := from+"password_hash_algorithm.", ""
	switch name := c.find(hash + "name"); name.Take("sha256") {
	case "sha256", "sha512":
		flag = " --hex-hash " + name.Take("sha256") + ":" + c.find(hash+"salt_position").Take("prefix")
	case "pbkdf2":
		flag = " --hex-hash pbkdf2-" + replaceValue("sha", "sha1")(c.find(hash+"mac_fun").Take("")) + ":" + c.find(hash+"iterations").Take("")
	case "bcrypt":
	default:
		name.Refuse("users with this algorithm cannot be imported; remove this option, and give `millrace user import` their passwords in the column password")
	}
	c.find(from+"backend").Note("users in the EMQX database are not imported, and cannot connect until you run `millrace user import users.csv%s` (docs/get-started/migration.md)", flag)
	for _, key := range []string{"password_hash_algorithm", "bootstrap_file", "bootstrap_type"} {
		c.noteRest(from+key, "not needed: `millrace user import` adds the users")
	}
	if o := c.find(from + "user_id_type"); o.Take("username") != "username" {
		o.Refuse("Millrace identifies users only by user name; remove this option")
	}
}

func (c *converter) ignoreTuning(from, keys string) {
	for key := range strings.FieldsSeq(keys) {
		c.find(from + key).Ignore(noTuning)
	}
}

// translateClientTLS translates the TLS options for requests to url. caKey names the Millrace
// setting that receives the CA file, and is "" if Millrace has no such setting. Unhandled options,
// such as certfile, are refused later.
func (c *converter) translateClientTLS(path string, url *imported.Option, caKey string) {
	enable := c.find(path + ".enable")
	if !strings.HasPrefix(url.Value, "https://") {
		if enable.TakeBool(false) {
			enable.Refuse("the URL does not begin with https://, so requests would be sent in plaintext; change the URL")
		}
		c.noteRest(path, "has no effect: TLS is not enabled")
		return
	}
	enable.TakeBool(true)
	if caKey != "" {
		c.setPath(c.find(path+".cacertfile"), caKey)
	}
	c.checkClientTLS(path)
}

// checkClientTLS handles the TLS options of a client that Millrace has no settings for.
func (c *converter) checkClientTLS(path string) {
	if o := c.find(path + ".verify"); o.Take("verify_peer") != "verify_peer" {
		o.Note("Millrace always verifies the server's certificate")
	}
	if versions := c.takeList(path + ".versions"); len(versions) > 0 && !slices.Contains(versions, "tlsv1.2") {
		c.findFirst(path + ".versions").Refuse("Millrace always uses TLS 1.2 or 1.3 for authentication requests; remove this option if that is acceptable")
	}
	for key, same := range map[string]string{"ciphers": emptyList, "depth": "10", "secure_renegotiate": "true"} {
		if o := c.find(path + "." + key); o != nil && o.Value == same {
			o.Take("")
		}
	}
	c.ignoreTuning(path+".", "reuse_sessions log_level hibernate_after")
}

// translateJWT translates a JWT authenticator.
func (c *converter) translateJWT(from string) {
	endpoint, key, secret := c.find(from+"endpoint"), c.find(from+"public_key"), c.find(from+"secret")
	algorithm := c.find(from + "algorithm").Take("")
	switch jwks := c.find(from + "use_jwks").TakeBool(endpoint != nil); {
	case jwks && endpoint != nil && endpoint.Value != "":
		c.SetString(endpoint, "access.jwt.keys")
		c.ignoreTuning(from, "pool_size refresh_interval")
		c.find(from + "headers.Accept").Ignore(noTuning)
		c.translateClientTLS(from+"ssl", endpoint, "")
	case !jwks && key != nil && key.Value != "" && algorithm != "hmac-based":
		if strings.Contains(key.Value, "-----BEGIN") {
			key.Refuse("inline keys are not supported; save the key to a file, and set the path instead")
		}
		c.setPath(key, "access.jwt.keys")
	case !jwks && secret != nil && secret.Value != "" && algorithm != "public-key":
		if o := c.find(from + "secret_base64_encoded"); o.TakeBool(false) {
			o.Refuse("access.jwt.secret does not support Base64 encoding; use the decoded secret")
		}
		c.SetString(secret, "access.jwt.secret")
	default:
		c.find(from + "mechanism").Refuse("the authenticator has no key for verifying tokens; set 'endpoint', 'public_key' or 'secret'")
	}
	// Disable the groups claim. Otherwise a token with the group "superuser" would bypass the ACL
	// rules, whereas EMQX applies the rules to such a token.
	c.Set(nil, "access.jwt.groups_claim", "none")
	c.find(from + "from").Note("Millrace accepts the token in either the password or the user name field")
	if o := c.find(from + "acl_claim_name"); o.Take("acl") != "acl" {
		o.Refuse("ACL rules are read only from the claim 'acl'; rename your claim to 'acl'")
	}
	if o := c.find(from + "disconnect_after_expire"); !o.TakeBool(true) {
		o.Note("Millrace always disconnects a client when its token expires")
	}
	c.translateClaims(from + "verify_claims")
}

// translateClaims translates verify_claims, which is an object or a list of names and values.
func (c *converter) translateClaims(path string) {
	if o := c.find(path); o != nil && o.Value == emptyList {
		o.Take("")
	}
	var used []string
	deviceClaim := "clientid"
	for _, claim := range c.listKeys(path) {
		o := c.find(path + "." + claim)
		if name := c.find(path + "." + claim + ".name"); name != nil {
			o = c.find(path + "." + claim + ".value")
			claim = name.Take("")
		}
		var key, value string
		switch expected := o.Take(""); {
		case expected == "${username}":
			key, value = "user_claim", claim
		case expected == "${clientid}":
			key, value = "client_claim", claim
		case expected != "" && !strings.Contains(expected, "${"):
			key, value = map[string]string{"iss": "issuer", "aud": "audience"}[claim], expected
		}
		if key == "" || slices.Contains(used, key) {
			cmp.Or(o, c.findFirst(path)).Refuse("this claim cannot be verified, so tokens without it would be accepted. Millrace can verify only these claims: 'iss', 'aud', one claim compared with ${username}, and one claim compared with ${clientid}")
			continue
		}
		used = append(used, key)
		c.Set(o, "access.jwt."+key, strconv.Quote(value))
		if key == "user_claim" {
			c.Set(nil, "access.jwt.match_user", "true")
		} else if key == "client_claim" {
			deviceClaim = claim
		}
	}
	if !slices.Contains(used, "audience") {
		c.Set(nil, "access.jwt.audience", "any")
		c.find(strings.TrimSuffix(path, "verify_claims") + "mechanism").Note("the claim 'aud' is not verified, so tokens for other services are accepted; set access.jwt.audience to refuse them")
	}
	// EMQX accepts a token in which no claim identifies the client, and trusts the user name in
	// CONNECT. Millrace requires such a claim. So if verify_claims names no user claim, fall back
	// to common claim names and add a note.
	if !slices.Contains(used, "user_claim") {
		c.Set(nil, "access.jwt.user_claim", `"sub,username"`)
		c.Set(nil, "access.jwt.device_claim", strconv.Quote(deviceClaim))
		c.find(strings.TrimSuffix(path, "verify_claims")+"mechanism").Note("Millrace refuses a token unless it has one of the claims 'sub', 'username' or '%s'. If the token has 'sub' or 'username', Millrace uses that value instead of the user name in CONNECT", deviceClaim)
	}
}

package emqx

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// listenerKind maps an EMQX listener type to the Millrace type and to the port of EMQX's default
// listener of that type.
type listenerKind struct{ emqxType, millraceType, port string }

var listenerKinds = []listenerKind{{"tcp", "mqtt", "1883"}, {"ssl", "mqtts", "8883"}, {"ws", "ws", "8083"}, {"wss", "wss", "8084"}}

// importedListener is a listener in the converted configuration.
type importedListener struct {
	path         string // path of the listener in the EMQX configuration
	key          string // prefix of its settings: listeners.NAME.
	verifiesPeer bool   // whether the listener requests client certificates
}

// translateListeners writes the listeners section and returns its listeners.
func (c *converter) translateListeners() (open []importedListener) {
	for _, k := range listenerKinds {
		names := c.listKeys("listeners." + k.emqxType)
		// EMQX opens a listener named "default" even if the file does not mention it, unless the
		// file disables it.
		if !slices.Contains(names, "default") {
			names = append([]string{"default"}, names...)
		}
		for _, name := range names {
			path := "listeners." + k.emqxType + "." + name
			if !c.opensListener(path, k) {
				continue
			}
			if name == "default" {
				name = k.millraceType
			}
			l := importedListener{path: path, key: "listeners." + c.UniqueName("listeners", name) + "."}
			c.translateListener(&l, k)
			open = append(open, l)
		}
	}
	if len(open) == 0 { // without a listeners section, the node would open its default listener
		c.Add(c.file, "listeners", "").Refuse("no listener can be imported; enable a tcp or ws listener, or give an ssl or wss listener its own certfile")
	}
	return open
}

// opensListener reports whether the listener at path is imported. If it is not, each of its options
// gets a note with the reason.
func (c *converter) opensListener(path string, k listenerKind) bool {
	if o := c.find(path); o != nil && o.Value != emptyObject {
		if o.Take("") != "marked_for_deletion" {
			o.Refuse("expected an object or marked_for_deletion")
		}
		return false
	}
	if !c.isEnabled(path) {
		return false
	}
	if !c.find(path+".enabled").TakeBool(true) || c.find(path+".bind").Take("") == "0" {
		c.noteRest(path, "has no effect: "+path+" is disabled")
		return false
	}
	if (k.millraceType == "mqtts" || k.millraceType == "wss") && c.find(path+".ssl_options.certfile") == nil {
		const text = "listener not imported: it would use the EMQX example certificate, whose private key is public"
		c.Note(c.file, path, text)
		c.noteRest(path, text)
		return false
	}
	if c.findFirst(path) == nil {
		c.Note(c.file, path, "this listener is added on port %s, because EMQX enables it by default", k.port)
	}
	return true
}

func (c *converter) translateListener(l *importedListener, k listenerKind) {
	from := l.path + "."
	bind := c.find(from + "bind")
	address := bind.Take(k.port)
	if !strings.Contains(address, ":") {
		address = ":" + address
	}
	switch {
	case address[0] != ':' || strings.Count(address, ":") > 1:
	case c.SecurityProfile == Hardened:
		address = "127.0.0.1" + address
	default:
		address = "0.0.0.0" + address // EMQX does not listen on IPv6 by default
	}
	c.Set(bind, l.key+"type", k.millraceType)
	c.Set(bind, l.key+"address", strconv.Quote(address))
	if o := c.find(from + "max_connections"); o.Take("infinity") != "infinity" {
		if o.TakeInt(1) <= 0 {
			o.Refuse("a limit of 0 or less cannot be imported; use a positive limit, or infinity for no limit")
		}
		c.Set(o, l.key+"max_connections", o.Value)
	}
	if o := c.find(from + "proxy_protocol"); o.TakeBool(false) {
		c.Set(o, l.key+"proxy_protocol", "true")
	}
	if k.millraceType == "ws" || k.millraceType == "wss" {
		c.translateWebSocket(from+"websocket.", l.key)
	}
	if k.millraceType == "mqtts" || k.millraceType == "wss" {
		l.verifiesPeer = c.translateTLS(from+"ssl_options.", l.key+"tls.")
		return
	}
	for _, o := range c.findAll(from + "ssl_options") {
		o.Refuse("a %s listener accepts plaintext connections; move this option to an ssl or wss listener", k.emqxType)
	}
}

func (c *converter) translateWebSocket(from, to string) {
	c.SetString(c.find(from+"mqtt_path"), to+"path")
	check, absence := c.find(from+"check_origin_enable"), c.find(from+"allow_origin_absence")
	if !check.TakeBool(false) {
		c.noteRest(from+"check_origins", "has no effect: check_origin_enable is false")
		absence.Note("has no effect: check_origin_enable is false")
		return
	}
	if !absence.TakeBool(true) {
		absence.Refuse("Millrace always accepts clients that send no Origin header; remove this option if that is acceptable")
	}
	origins := c.takeList(from + "check_origins")
	if len(origins) == 0 || slices.Contains(origins, "*") {
		check.Refuse("check_origins is empty or contains *, so Millrace would allow every origin; list the allowed origins in check_origins")
	}
	c.SetList(check, to+"allowed_origins", origins)
}

// translateTLS writes a listener's TLS settings, and reports whether it requests certificates.
func (c *converter) translateTLS(from, to string) (verifiesPeer bool) {
	cert := c.find(from + "certfile")
	c.setPath(cert, to+"cert")
	c.setPath(c.find(from+"keyfile"), to+"key")
	versions := c.takeList(from + "versions")
	switch o := c.findFirst(from + "versions"); {
	case len(versions) == 0, slices.Contains(versions, "tlsv1.2") && slices.Contains(versions, "tlsv1.3"):
	case slices.Contains(versions, "tlsv1.3"):
		c.Set(o, to+"min_version", `"1.3"`)
	default:
		o.Note("the imported listener accepts TLS 1.2 and 1.3")
	}
	verify, required, ca := c.find(from+"verify"), c.find(from+"fail_if_no_peer_cert"), c.find(from+"cacertfile")
	switch verify.Take("verify_none") {
	case "verify_none":
		ca.Note("not needed: without verify_peer, neither EMQX nor Millrace requests a client certificate")
		if required.TakeBool(false) {
			required.Refuse("requires verify = verify_peer; add that option")
		}
		return false
	case "verify_peer":
	default:
		verify.Refuse("expected verify_none or verify_peer")
	}
	c.setPath(ca, to+"client_ca")
	c.Set(verify, to+"client_auth", "optional")
	if required.TakeBool(false) {
		c.Set(required, to+"client_auth", "require")
	}
	return true
}

// setPath translates an option that names a file. o may be nil.
func (c *converter) setPath(o *imported.Option, key string) {
	if o != nil {
		c.Set(o, key, strconv.Quote(c.takePath(o)))
	}
}

// translateClientIDs translates the options that replace a client's ID. open lists the listeners
// without authenticators.
func (c *converter) translateClientIDs(listeners, open []importedListener) {
	user, certificate := c.find("mqtt.use_username_as_clientid"), c.find("mqtt.peer_cert_as_clientid")
	if field := certificate.Take("disabled"); field != "disabled" && field != "cn" {
		certificate.Refuse("only the value cn (common name) is supported; use cn, and adapt the ACL rules")
	}
	for _, l := range listeners {
		named := l.verifiesPeer && c.find("mqtt.peer_cert_as_username").Take("") == "cn"
		switch byUser := user.TakeBool(false); {
		case byUser && !named && slices.Contains(open, l):
			user.Refuse("%s does not verify user names, and Millrace uses only a verified name as a client ID; authenticate its clients, or disable it", l.path)
		case byUser && !named:
			c.Set(user, l.key+"client_id", "username")
		case byUser, certificate.Take("") == "cn" && l.verifiesPeer:
			c.Set(cmp.Or(certificate, user), l.key+"client_id", "common_name")
		}
	}
}

// translateMountpoints gives each mountpoint a tenant. open lists the listeners without
// authenticators.
func (c *converter) translateMountpoints(listeners, open []importedListener) {
	for _, l := range listeners {
		o := c.find(l.path + ".mountpoint")
		text := takeTemplate(o, `username|client_attrs\.[\w-]+`)
		hasPlaceholder := strings.Contains(text, "${")
		switch {
		case text == "":
		case hasPlaceholder && slices.Contains(open, l):
			o.Refuse("a tenant comes only from a verified value, so every client of this listener would be refused; add an authenticator, or use a fixed mountpoint")
		case hasPlaceholder && !c.ValidTenantNames:
			o.Refuse("the mountpoint becomes the name of a tenant, which must be 1 to 64 characters from A-Z a-z 0-9 . _ - and start with a letter or digit. " +
				"A client whose value is empty, an e-mail address, a MAC address with colons or a path would be refused; " +
				"have your token or HTTP service provide a valid name in a client attribute if necessary, and confirm with --valid-tenant-names")
		default:
			c.SetTenant(o, l.key, text)
		}
	}
}

package config

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// Validate checks settings that a program made or changed by itself, as Load does. The error joins
// all that is wrong, each an *Error.
func (c *Config) Validate() error {
	ps := &errorCollector{places: map[string]settingOrigin{}}
	c.Completed().check(ps)
	return ps.err()
}

// check finds values out of bounds, and settings that contradict each other.
func (c *Config) check(ps *errorCollector) {
	checkBounds(ps, "", reflect.ValueOf(c).Elem())
	names := c.ListenerNames()
	for _, name := range names {
		l := c.Listeners[name]
		key := "listeners." + name
		if reason := badName("a listener", name); reason != "" {
			ps.with(key, reason)
		}
		checkBounds(ps, key, reflect.ValueOf(l))
		l.check(ps, key)
	}
	c.checkAddresses(ps, names)
	c.checkQuotas(ps)
	c.Queues.check(ps, c.Cluster.Address == "")
	c.checkConnectors(ps)
	c.History.check(ps)
	c.Cluster.check(ps)
	if len(names) == 0 {
		ps.with("listeners", "there is none: clients could not connect")
	}
	if c.Node.Name == "" {
		ps.with("node.name", "no value, and the host has no name either")
	}
	if s := &c.Storage; s.ResumeFree > 0 && s.ResumeFree < s.MinFree {
		ps.with("storage.resume_free", fmt.Sprintf("%s is less than min_free, %s", s.ResumeFree, s.MinFree))
	}
	if c.Node.DataDir == "" {
		ps.with("node.data_dir", "no value: a folder is wanted")
	}
	c.Admin.check(ps)
	if e := c.Telemetry.Endpoint; e != "" && !isURL(e) {
		ps.with("telemetry.endpoint", fmt.Sprintf("%q is no address such as http://collector:4318", e))
	}
}

func isURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Host != "" && (u.Scheme == "https" || u.Scheme == "http")
}

// check finds entries of topics that would bound nothing.
func (h *PublishHistory) check(ps *errorCollector) {
	for _, name := range entryNames(reflect.ValueOf(h.Topics)) {
		t, key := h.Topics[name], "history.topics."+name
		checkBounds(ps, key, reflect.ValueOf(t))
		if len(t.Filters) == 0 {
			ps.with(key+".filters", "no value: filters of topics are wanted, such as [cameras/#]")
		}
		if t.MaxAge == 0 && t.MaxBytes == 0 {
			ps.with(key, "it bounds nothing: give it max_age or max_bytes")
		}
		if t.MaxAge > h.MaxAge {
			ps.with(key+".max_age", "it is more than history.max_age: raise that, and give the other topics less")
		}
	}
}

// checkQuotas finds values out of bounds, and quotas that nobody would have.
func (c *Config) checkQuotas(ps *errorCollector) {
	general := ""
	for _, name := range entryNames(reflect.ValueOf(c.Quotas)) {
		q, key := c.Quotas[name], "quotas."+name
		if reason := badName("a quota", name); reason != "" {
			ps.with(key, reason)
		}
		checkBounds(ps, key, reflect.ValueOf(q))
		for _, l := range q.Listeners {
			if _, ok := c.Listeners[l]; !ok && !strings.Contains(l, "*") {
				ps.with(key+".listeners", fmt.Sprintf("there is no listener %s", l))
			}
		}
		if q.General() {
			if general != "" {
				ps.with(key, fmt.Sprintf("it names nobody, as quotas.%s does: one alone can be for whom no other is", general))
			}
			general = name
		}
	}
}

// General tells whether a quota names nobody, so that it is for whom no other is.
func (q *Quota) General() bool {
	return len(q.Users)+len(q.Groups)+len(q.Clients)+len(q.Listeners) == 0 && !q.Anonymous
}

// ListenerNames returns the names of the listeners in a stable order.
func (c *Config) ListenerNames() []string {
	names := make([]string, 0, len(c.Listeners))
	for name := range c.Listeners {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func checkBounds(ps *errorCollector, path string, section reflect.Value) {
	for _, f := range fields(section) {
		switch f.value.Kind() {
		case reflect.Struct:
			checkBounds(ps, join(path, f.key), f.value)
		case reflect.Map:
		default:
			if reason := f.outOfBounds(); reason != "" {
				ps.with(join(path, f.key), reason)
			}
		}
	}
}

// check finds settings that do not fit the listener's type.
func (l *Listener) check(ps *errorCollector, key string) {
	switch l.Type {
	case TypeMQTT, TypeMQTTS, TypeWS, TypeWSS:
		if reason := badAddress(l.Address); reason != "" {
			ps.with(key+".address", reason)
		}
	case TypeUnix:
		if l.Address == "" {
			ps.with(key+".address", "no value: the path of the socket is wanted")
		}
		if l.ProxyProtocol {
			ps.with(key+".proxy_protocol", "not for a unix socket")
		}
	default:
		return // the type itself was reported
	}
	if !l.Type.WebSocket() && l.Path != "" {
		ps.with(key+".path", fmt.Sprintf("only for ws and wss, not for %s", l.Type))
	}
	if l.Type.WebSocket() && (l.Path == "" || l.Path[0] != '/') {
		ps.with(key+".path", fmt.Sprintf("%q does not begin with /", l.Path))
	}
	if !l.Type.WebSocket() && len(l.AllowedOrigins) > 0 {
		ps.with(key+".allowed_origins", fmt.Sprintf("only for ws and wss, not for %s", l.Type))
	}
	if !l.Type.WebSocket() && len(l.ForwardedBy) > 0 {
		ps.with(key+".forwarded_by", fmt.Sprintf("only for ws and wss, not for %s", l.Type))
	}
	if _, err := Networks(l.ForwardedBy); err != nil {
		ps.with(key+".forwarded_by", err.Error())
	}
	l.checkTLS(ps, key+".tls")
}

// Networks reads addresses, and those of networks.
func Networks(list []string) (all []netip.Prefix, err error) {
	for _, text := range list {
		p, err := netip.ParsePrefix(text)
		if a, failed := netip.ParseAddr(text); failed == nil {
			p, err = a.Prefix(a.BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%q is no address like 10.0.0.7 and no network like 10.0.0.0/8", text)
		}
		all = append(all, p.Masked())
	}
	return all, nil
}

func (l *Listener) checkTLS(ps *errorCollector, key string) {
	t := l.TLS
	if !l.Type.Secure() {
		if t.Cert != "" || t.Key != "" || t.ClientCA != "" || t.ClientAuth != ClientAuthNone || t.MaxRecordSize != maxRecordSize {
			ps.with(key, fmt.Sprintf("only for mqtts and wss, not for %s", l.Type))
		}
		return
	}
	if t.Cert == "" {
		ps.with(key+".cert", "no value: a listener over TLS needs a certificate")
	}
	if t.Key == "" {
		ps.with(key+".key", "no value: a listener over TLS needs a private key")
	}
	if t.ClientAuth != ClientAuthNone && t.ClientCA == "" {
		ps.with(key+".client_ca", fmt.Sprintf("no value: client_auth %s needs authorities to check against", t.ClientAuth))
	}
	if t.ClientAuth == ClientAuthNone && t.ClientCA != "" {
		ps.with(key+".client_auth", "none, so client_ca would not be used: accepted with it is optional or require")
	}
}

// check finds what is wrong with where the node is looked after.
func (a *Admin) check(ps *errorCollector) {
	if a.Address != "" {
		if reason := badAddress(a.Address); reason != "" {
			ps.with("admin.address", reason)
		}
	}
	if (a.TLS.Cert == "") != (a.TLS.Key == "") {
		ps.with("admin.tls", "cert and key are wanted, both or none")
	}
	o := &a.OIDC
	if o.Issuer == "" {
		return
	}
	if o.ClientID == "" {
		ps.with("admin.oidc.client_id", "no value: the provider has to know who asks")
	}
	for key, text := range map[string]string{"issuer": o.Issuer, "url": o.URL} {
		if !isURL(text) {
			ps.with("admin.oidc."+key, fmt.Sprintf("%q is no address such as https://mqtt.example.com:18083", text))
		}
	}
}

// check finds what is missing for a node that talks to others.
func (c *Cluster) check(ps *errorCollector) {
	t := &c.TLS
	if c.Address == "" {
		if len(c.Join) > 0 || c.Advertise != "" || *t != (ClusterTLS{}) || c.Token != "" {
			ps.with("cluster.address", "no value: other nodes could not connect")
		}
		return
	}
	for _, a := range append([]string{c.Address}, c.Join...) {
		if reason := badAddress(a); reason != "" {
			ps.with("cluster", reason)
		}
	}
	if reason := badAddress(c.Advertise); c.Advertise != "" && reason != "" {
		ps.with("cluster.advertise", reason)
	}
	switch host, _, _ := net.SplitHostPort(c.Address); {
	case t.Cert != "" && t.Key != "" && t.CA != "":
	case *t != (ClusterTLS{}):
		ps.with("cluster.tls", "cert, key and ca are wanted, all three")
	case host != "localhost" && !net.ParseIP(host).IsLoopback():
		ps.with("cluster.tls", fmt.Sprintf("no certificates, which %s needs: millrace cluster init makes them", c.Address))
	}
}

// checkAddresses finds two uses of one address.
func (c *Config) checkAddresses(ps *errorCollector, names []string) {
	type use struct{ by, address string }
	var taken []use
	if c.Admin.Address != "" {
		taken = append(taken, use{"admin", c.Admin.Address})
	}
	if c.Cluster.Address != "" {
		taken = append(taken, use{"cluster", c.Cluster.Address})
	}
	for _, name := range names {
		l := c.Listeners[name]
		at := slices.IndexFunc(taken, func(u use) bool { return overlap(u.address, l.Address) })
		if at < 0 {
			taken = append(taken, use{"listeners." + name, l.Address})
			continue
		}
		text := fmt.Sprintf("%s is the address of %s too", l.Address, taken[at].by)
		if other := taken[at].address; other != l.Address {
			text = fmt.Sprintf("%s is taken by %s, which has %s", l.Address, taken[at].by, other)
		}
		ps.with("listeners."+name+".address", text)
	}
}

// overlap tells whether two listeners cannot have these addresses at the same time. Without a host,
// or with ::, one has every address of the machine, with 0.0.0.0 those of IPv4.
func overlap(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	if errA != nil || errB != nil { // paths of unix sockets
		return errA != nil && errB != nil && a != "" && filepath.Clean(a) == filepath.Clean(b)
	}
	if portA != portB || portA == "0" { // 0: any free port
		return false
	}
	covers := func(a, b string) bool {
		return a == "" || a == "::" || a == "0.0.0.0" && !strings.Contains(b, ":") || a == "localhost" && (b == "127.0.0.1" || b == "::1")
	}
	return strings.EqualFold(hostA, hostB) || covers(hostA, hostB) || covers(hostB, hostA)
}

// badAddress says why s is not HOST:PORT, or nothing. Names are not looked up here.
func badAddress(s string) string {
	_, port, err := net.SplitHostPort(s)
	if err == nil {
		var n uint64
		if n, err = strconv.ParseUint(port, 10, 16); err == nil && n <= 65535 {
			return ""
		}
	}
	return fmt.Sprintf("%q is no address: write HOST:PORT, like 127.0.0.1:1883, [::1]:1883 or :1883 for every address", s)
}

package config

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/topic"
)

// Validate applies the checks of Load to a configuration that a program built or modified. Unlike
// Load, it allows a node without listeners, because the program can connect in process. It does not
// modify c. The error joins one *Error for each problem.
func (c *Config) Validate() error {
	ps := newErrorCollector()
	c.Completed().check(ps)
	return ps.err()
}

// requireListener reports a configuration that has no listener.
func (c *Config) requireListener(ps *errorCollector) {
	// If the section is malformed, the missing listeners are only a consequence of that error.
	if len(c.Listeners) == 0 && !slices.ContainsFunc(ps.all, func(e *Error) bool { return e.Key == "listeners" }) {
		ps.add("listeners", "no listener is configured; add at least one so that clients can connect")
	}
}

// check reports out-of-range values and settings that contradict each other.
func (c *Config) check(ps *errorCollector) {
	before := len(ps.all)
	defer func() {
		ps.all = append(ps.all[:before], slices.DeleteFunc(ps.all[before:], func(e *Error) bool { return c.isUnresolved(e.Key) })...)
	}()
	checkBounds(ps, "", reflect.ValueOf(c).Elem())
	names := c.ListenerNames()
	for _, name := range names {
		l := c.Listeners[name]
		key := "listeners." + name
		if reason := nameProblem("a listener", name); reason != "" {
			ps.add(key, reason)
		}
		checkBounds(ps, key, reflect.ValueOf(l))
		l.check(ps, key)
		if l.Login == "certificate" && (l.TLS.ClientAuth == ClientAuthNone || c.Access.CertificateUser == "none") {
			ps.add(key+".login", "certificate authentication is not fully configured; set both access.certificate_user and this listener's tls.client_auth")
		}
		if l.ClientID == "username" && l.Login == "off" || l.ClientID == "common_name" && l.TLS.ClientAuth == ClientAuthNone {
			ps.add(key+".client_id", "this listener does not verify that name, so it would refuse every client; change its login or tls.client_auth")
		}
	}
	c.checkAddresses(ps, names)
	c.Node.checkRunWithoutNames(ps)
	c.MQTT.checkRetainedExpiry(ps)
	c.Access.check(ps)
	c.checkQuotas(ps)
	c.Queues.check(ps, c.Cluster.Address == "")
	c.checkConnectors(ps)
	c.History.check(ps)
	c.Cluster.check(ps)
	c.checkSyncInterval(ps)
	if c.Cluster.Address != "" && !c.Sessions.Durable {
		ps.add("sessions.durable", "false is not supported in a cluster; remove the setting")
	}
	if c.Cluster.Address != "" && !c.Node.RunConnectors {
		ps.add("node.run_connectors", "false is not supported in a cluster; pause the connectors instead")
	}
	if c.Node.Name == "" {
		ps.add("node.name", "missing value, and the host name is not available as a default; set a node name")
	}
	if free := c.Storage.MinFree; free > 0 && free < 4*MiB {
		ps.add("storage.min_free", fmt.Sprintf("%s is too low, because the broker needs free space even to delete data; use at least 4MiB, or 0 for an automatic value based on the disk size", free))
	}
	if s := &c.Storage; s.ResumeFree > 0 && s.ResumeFree < s.MinFree {
		ps.add("storage.resume_free", fmt.Sprintf("%s must not be less than min_free (%s)", s.ResumeFree, s.MinFree))
	}
	if c.Node.DataDir == "" {
		ps.add("node.data_dir", "missing value; set the path of the data directory")
	}
	c.Admin.check(ps)
	if e := c.Telemetry.Endpoint; e != "" && !isURL(string(e)) {
		ps.add("telemetry.endpoint", fmt.Sprintf("%q is not an HTTP or HTTPS URL, such as http://collector:4318", e))
	}
}

// check reports external sources that are incomplete or would never be consulted.
func (a *Access) check(ps *errorCollector) {
	db, z := &a.PostgreSQL, &a.Authorization
	switch {
	case db.URL == "" && db.UserQuery+db.ACLQuery != "":
		ps.add("access.postgresql.url", "missing value; the queries need a database")
	case db.UserQuery == "" && (db.URL != "" && db.ACLQuery == "" || db.SuperuserQuery != ""):
		ps.add("access.postgresql.user_query", "missing value; set the query that returns a user's password hash")
	case db.UserQuery != "" && !slices.Contains(a.Order, "postgresql"):
		ps.add("access.order", "the list lacks postgresql, so access.postgresql.user_query would have no effect; add it")
	}
	if len(a.Order) == 0 {
		ps.add("access.order", "the list is empty, so no password or token would be checked; list the authentication methods, or remove the setting")
	}
	needed := map[string]bool{"rules": true, "postgresql": db.ACLQuery != "", "http": z.HTTP.URL != ""}
	if z.NoMatch == "allow" && !needed["postgresql"] && !needed["http"] {
		ps.add("access.authorization.no_match", "allow requires an external source; with only a rules file, add the last rule `- allow: all` instead")
	}
	for _, name := range z.Order {
		if _, known := needed[name]; !known {
			ps.add("access.authorization.order", fmt.Sprintf("%q is unknown or repeated; list rules, postgresql and http at most once each", name))
		}
		delete(needed, name)
	}
	for _, name := range slices.Sorted(maps.Keys(needed)) {
		if needed[name] {
			ps.add("access.authorization.order", "the list lacks "+name+", whose denials would then be ignored; add it")
		}
	}
}

// checkSyncInterval reports the features that cannot be combined with storage.sync_interval,
// because that setting lets a crash lose acknowledged writes.
func (c *Config) checkSyncInterval(ps *errorCollector) {
	if c.Storage.SyncInterval == 0 {
		return
	}
	if c.Cluster.Address != "" {
		ps.add("storage.sync_interval", "not supported in a cluster, because a replica must not lose writes that it has acknowledged; set sync_interval to 0")
	}
	for _, name := range entryNames(reflect.ValueOf(c.Connectors)) {
		if c.Connectors[name].ExactlyOnce {
			ps.add("connectors."+name+".exactly_once", "not supported with storage.sync_interval, because new messages could be discarded as duplicates after a crash; remove one of the two settings")
		}
	}
}

func isURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Host != "" && (u.Scheme == "https" || u.Scheme == "http")
}

// check validates the entries of history.topics. Each entry needs a filter and at least one limit,
// and its max_age must not exceed history.max_age.
func (h *PublishHistory) check(ps *errorCollector) {
	checkFilters(ps, "history.exclude", h.Exclude)
	for _, name := range entryNames(reflect.ValueOf(h.Topics)) {
		t, key := h.Topics[name], "history.topics."+name
		checkBounds(ps, key, reflect.ValueOf(t))
		if len(t.Filters) == 0 {
			ps.add(key+".filters", "missing value; list one or more topic filters, such as [cameras/#]")
		}
		if t.MaxAge == 0 && t.MaxBytes == 0 {
			ps.add(key, "the entry sets no limit; set max_age or max_bytes")
		}
		checkFilters(ps, key+".filters", t.Filters)
		if t.MaxAge > h.MaxAge {
			ps.add(key+".max_age", "must not exceed history.max_age; lower this value or raise history.max_age")
		}
	}
}

func checkFilters(ps *errorCollector, key string, filters []string) {
	for _, f := range filters {
		if err := topic.ValidateFilter([]byte(f), 0); err != nil {
			ps.add(key, fmt.Sprintf("%q: %v", f, err))
		}
	}
}

// checkQuotas reports invalid names, out-of-range values and quotas that could never apply to a
// client.
func (c *Config) checkQuotas(ps *errorCollector) {
	general := ""
	for _, name := range entryNames(reflect.ValueOf(c.Quotas)) {
		q, key := c.Quotas[name], "quotas."+name
		if reason := nameProblem("a quota", name); reason != "" {
			ps.add(key, reason)
		}
		checkBounds(ps, key, reflect.ValueOf(q))
		// A cluster's quotas and a node's listeners cannot change at the same moment.
		if !c.isCombined || c.Cluster.Address == "" {
			for _, l := range q.ListMissingListeners(c.Listeners) {
				ps.add(key+".listeners", fmt.Sprintf("listener %s is not configured", l))
			}
		}
		if q.IsDefault() {
			if general != "" {
				ps.add(key, fmt.Sprintf("this quota and quotas.%s are both default quotas, but only one default is allowed; restrict one of the two by setting 'users', 'groups', 'tenants', 'clients', 'listeners' or 'anonymous'", general))
			}
			general = name
		}
		checkQuotaSelectors(ps, key, &q)
		rejectEmptySelectors(ps, key, &q)
	}
	c.checkHiddenQuotas(ps)
}

// IsDefault reports whether q is the default quota, that is, whether it has no selectors such as
// users or listeners. The default quota applies to clients that match no other quota.
func (q *Quota) IsDefault() bool {
	return len(q.Users)+len(q.Tenants)+len(q.Groups)+len(q.Clients)+len(q.Listeners) == 0 && !q.Anonymous
}

// ListenerNames returns the names of the listeners, sorted.
func (c *Config) ListenerNames() []string {
	return slices.Sorted(maps.Keys(c.Listeners))
}

func checkBounds(ps *errorCollector, path string, section reflect.Value) {
	for _, f := range fields(section) {
		switch f.value.Kind() {
		case reflect.Struct:
			checkBounds(ps, joinKey(path, f.key), f.value)
		case reflect.Map:
		default:
			if reason := f.rangeProblem(); reason != "" {
				ps.add(joinKey(path, f.key), reason)
			}
		}
	}
}

// check reports settings that are invalid for the listener's type.
func (l *Listener) check(ps *errorCollector, key string) {
	switch l.Type {
	case TypeMQTT, TypeMQTTS, TypeWS, TypeWSS:
		if reason := addressProblem(l.Address); reason != "" {
			ps.add(key+".address", reason)
		}
	case TypeUnix:
		if l.Address == "" {
			ps.add(key+".address", "missing value; set the path of the Unix socket")
		}
		if l.ProxyProtocol {
			ps.add(key+".proxy_protocol", "not supported on a Unix socket")
		}
	default:
		return // checkBounds has already reported the invalid type
	}
	if !l.Type.WebSocket() && l.Path != "" {
		ps.add(key+".path", fmt.Sprintf("applies only to ws and wss listeners, not to %s", l.Type))
	}
	if l.Type.WebSocket() && (l.Path == "" || l.Path[0] != '/') {
		ps.add(key+".path", fmt.Sprintf("%q must begin with /", l.Path))
	}
	if !l.Type.WebSocket() && len(l.AllowedOrigins) > 0 {
		ps.add(key+".allowed_origins", fmt.Sprintf("applies only to ws and wss listeners, not to %s", l.Type))
	}
	if !l.Type.WebSocket() && len(l.ForwardedBy) > 0 {
		ps.add(key+".forwarded_by", fmt.Sprintf("applies only to ws and wss listeners, not to %s", l.Type))
	}
	if _, err := ParseNetworks(l.ForwardedBy); err != nil {
		ps.add(key+".forwarded_by", err.Error())
	}
	l.checkTLS(ps, key+".tls")
}

// ParseNetworks parses a list of IP addresses and CIDR networks. A single address becomes a prefix
// of full length, and the IPv4-mapped form is converted to IPv4.
func ParseNetworks(list []string) (all []netip.Prefix, err error) {
	for _, text := range list {
		p, err := netip.ParsePrefix(text)
		if a, failed := netip.ParseAddr(text); failed == nil {
			p, err = a.Prefix(a.BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%q is not an IP address (such as 10.0.0.7) or a CIDR network (such as 10.0.0.0/8)", text)
		}
		p = p.Masked()
		if p.Addr().Is4In6() {
			p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
		}
		all = append(all, p)
	}
	return all, nil
}

func (l *Listener) checkTLS(ps *errorCollector, key string) {
	t := l.TLS
	if !l.Type.Secure() {
		if t.Cert != "" || t.Key != "" || t.ClientCA != "" || t.ClientAuth != ClientAuthNone || t.MaxRecordSize != maxRecordSize || t.TicketKeys == "memory" || len(t.CipherSuites) > 0 {
			ps.add(key, fmt.Sprintf("applies only to mqtts and wss listeners, not to %s", l.Type))
		}
		return
	}
	if t.Cert == "" {
		ps.add(key+".cert", "missing value; a TLS listener needs a certificate file")
	}
	if t.Key == "" {
		ps.add(key+".key", "missing value; a TLS listener needs a private key file")
	}
	if _, err := ParseCipherSuites(t.CipherSuites); err != nil {
		ps.add(key+".cipher_suites", err.Error())
	} else if len(t.CipherSuites) > 0 && t.MinVersion == "1.3" {
		ps.add(key+".cipher_suites", "applies only to TLS 1.2, but your min_version setting disables TLS 1.2; remove one of the two settings")
	}
	if t.ClientAuth != ClientAuthNone && t.ClientCA == "" {
		ps.add(key+".client_ca", fmt.Sprintf("missing value; a CA file is needed to verify client certificates when client_auth is '%s'", t.ClientAuth))
	}
	if t.ClientAuth == ClientAuthNone && t.ClientCA != "" {
		ps.add(key+".client_auth", "client_ca has no effect while client_auth is 'none'; set client_auth to 'optional' or 'require'")
	}
}

// check validates the admin listener's address, TLS and OIDC settings.
func (a *Admin) check(ps *errorCollector) {
	if a.Address != "" {
		if reason := addressProblem(a.Address); reason != "" {
			ps.add("admin.address", reason)
		}
	}
	if (a.TLS.Cert == "") != (a.TLS.Key == "") {
		ps.add("admin.tls", "'cert' and 'key' must be set together")
	}
	o := &a.OIDC
	if o.Issuer == "" {
		return
	}
	if o.ClientID == "" {
		ps.add("admin.oidc.client_id", "missing value; set the client ID that is registered with the OIDC provider")
	}
	for key, text := range map[string]string{"issuer": o.Issuer, "url": o.URL} {
		if !isURL(text) {
			ps.add("admin.oidc."+key, fmt.Sprintf("%q is not an HTTP or HTTPS URL, such as https://mqtt.example.com:18083", URL(text)))
		} else if strings.ContainsAny(text, "@?") {
			ps.add("admin.oidc."+key, "the URL must not contain credentials or a query; remove them")
		}
	}
}

// check validates the cluster addresses, and requires TLS unless the node listens on loopback.
func (c *Cluster) check(ps *errorCollector) {
	t := &c.TLS
	if c.Address == "" {
		if len(c.Join) > 0 || c.Standby || c.Advertise != "" || *t != (ClusterTLS{}) || c.Token != "" || c.ReplicationFactor != 0 {
			ps.add("cluster.address", "missing value; clustering requires an address that other nodes can connect to")
		}
		return
	}
	if c.Standby && len(c.Join) == 0 {
		ps.add("cluster.join", "missing value; a standby needs the address of at least one node of the cluster that it follows")
	}
	if n := c.ReplicationFactor; n == 1 || n > 0 && n%2 == 0 {
		ps.add("cluster.replication_factor", fmt.Sprintf("%d is not supported; use 3, 5 or 7, which tolerate one, two or three node failures", n))
	}
	for _, a := range append([]string{c.Address}, c.Join...) {
		if reason := addressProblem(a); reason != "" {
			ps.add("cluster", reason)
		}
	}
	if reason := addressProblem(c.Advertise); c.Advertise != "" && reason != "" {
		ps.add("cluster.advertise", reason)
	}
	switch host, _, _ := net.SplitHostPort(c.Address); {
	case t.Cert != "" && t.Key != "" && t.CA != "":
	case *t != (ClusterTLS{}):
		ps.add("cluster.tls", "'cert', 'key' and 'ca' must be set together")
	case host != "localhost" && !net.ParseIP(host).IsLoopback():
		ps.add("cluster.tls", fmt.Sprintf("TLS certificates are required because %s is not a loopback address; create them with `millrace cluster init`", c.Address))
	}
}

// checkAddresses reports each listener whose address conflicts with that of another listener, the
// admin listener or the cluster listener.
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
		at := slices.IndexFunc(taken, func(u use) bool { return addressesOverlap(u.address, l.Address) })
		if at < 0 {
			taken = append(taken, use{"listeners." + name, l.Address})
			continue
		}
		text := fmt.Sprintf("%s is already used by %s", l.Address, taken[at].by)
		if other := taken[at].address; other != l.Address {
			text = fmt.Sprintf("%s conflicts with %s, which listens on %s", l.Address, taken[at].by, other)
		}
		ps.add("listeners."+name+".address", text)
	}
}

// addressesOverlap reports whether the listen addresses a and b conflict, so that they cannot both
// be bound. An empty host or :: covers every local address, and 0.0.0.0 covers every local IPv4
// address.
func addressesOverlap(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	if errA != nil || errB != nil { // Unix socket paths
		return errA != nil && errB != nil && a != "" && filepath.Clean(a) == filepath.Clean(b)
	}
	if portA != portB || portA == "0" { // port 0 selects any free port
		return false
	}
	covers := func(a, b string) bool {
		return a == "" || a == "::" || a == "0.0.0.0" && !strings.Contains(b, ":") || a == "localhost" && (b == "127.0.0.1" || b == "::1")
	}
	return strings.EqualFold(hostA, hostB) || covers(hostA, hostB) || covers(hostB, hostA)
}

// addressProblem returns the reason why s is not a valid HOST:PORT, or "" if it is valid. It does
// not resolve host names.
func addressProblem(s string) string {
	_, port, err := net.SplitHostPort(s)
	if err == nil {
		var n uint64
		n, err = strconv.ParseUint(port, 10, 16)
		if err == nil && n <= 65535 {
			return ""
		}
	}
	return fmt.Sprintf("%q is not a valid address; use HOST:PORT, such as 127.0.0.1:1883, [::1]:1883, or :1883 for all interfaces", s)
}

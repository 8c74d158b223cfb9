// Package explain says why a client was refused or disconnected, and what happened to a message.
// It reads only the admin API, so a caller learns nothing that its role could not request. The
// command "millrace explain" and the dashboard both use it.
package explain

import (
	"cmp"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Explanation holds the findings as sentences, and the data that they are based on.
type Explanation struct {
	Findings []string               `json:"findings"`
	Client   *adminapi.ClientDetail `json:"client,omitempty"`
	// Recently ended, newest first.
	Connections []adminapi.EndedConnection `json:"connections,omitempty"`
	Refusals    []adminapi.Refusal         `json:"refusals"`
	Message     *adminapi.PastMessage      `json:"message,omitempty"`
	Receivers   []adminapi.ReceiverOutcome `json:"receivers,omitempty"`
	Missing     []string                   `json:"missing,omitempty"` // nodes that did not respond
}

// An Explainer builds one Explanation. It is not safe for concurrent use.
type Explainer struct {
	// Get requests a path of the admin API, with its query, and decodes the response into result.
	// It returns an error response as an *adminapi.Failure.
	Get    func(path string, result any) error
	Zone   *time.Location // of the times in findings
	Tenant tenant.ID      // for the commands that findings suggest; may be empty

	Explanation
	node string // if set, only the refusals of this node are described
}

// Findings implements admin.Options.Explain.
func Findings(q *adminapi.ExplainQuery, zone *time.Location, get func(path string, result any) error) (adminapi.Findings, error) {
	x, err := (&Explainer{Get: get, Zone: zone}).Explain(q)
	return adminapi.Findings{Findings: x.Findings, Receivers: x.Receivers}, err
}

// Explain answers q. The result is never nil, but incomplete after an error.
func (e *Explainer) Explain(q *adminapi.ExplainQuery) (*Explanation, error) {
	e.node = q.Node
	_, notAddress := netip.ParseAddr(q.Client)
	if t, _ := tenant.Split(q.Client); t != "" { // a tenant's client has only that tenant's topics
		q = new(*q)
		q.Topic, q.Filter = qualify(t, q.Topic), qualify(t, q.Filter)
		if q.SelectsMessage() {
			q.Filter = cmp.Or(q.Filter, t.Filter("#"))
		}
	}
	var err error
	switch {
	case q.SelectsMessage():
		err = e.explainPast(q, q.Client)
	case q.Client == "":
		err = admin.Invalid("name a client ID or an IP address, or select a message by its topic, time or payload")
	case notAddress != nil || e.Get(adminapi.PathOf("/api/v1/clients", q.Client), new(adminapi.Client)) == nil:
		err = e.explainClient(q.Client, q.Topic)
	case q.Topic != "":
		err = admin.Invalid("a TOPIC argument cannot be combined with an IP address; pass a client ID as the first argument")
	default:
		err = e.explainAddress(q.Client)
	}
	if err == nil && !q.SelectsMessage() && (e.Client == nil || !e.Client.Connected) {
		e.explainOverload()
	}
	if len(e.Missing) > 0 {
		e.addFinding("This result is partial, because %s did not respond.", strings.Join(e.Missing, " and "))
	}
	return &e.Explanation, err
}

// Describe returns findings about a client that the caller has already fetched.
func (e *Explainer) Describe(c *adminapi.ClientDetail) ([]string, error) {
	if err := e.fetchConnections(c.ID); err != nil {
		return nil, err
	}
	e.describeSession(c)
	user, node := cmp.Or(printable(c.User), "-"), cmp.Or(c.Node, "-")
	if c.HasSession() {
		e.addFinding("MQTT %s, user %s, listener %s, session on node %s. Messages in flight: %d, queued: %d.",
			c.Protocol, user, cmp.Or(c.Listener, "-"), node, c.InFlight, c.Waiting)
	} else {
		e.addFinding("User %s, node %s.", user, node)
	}
	e.describeRefusals(c.Refusals)
	return e.Findings, nil
}

// qualify returns the global form of a tenant's topic or filter, which may be empty or global.
func qualify(t tenant.ID, name string) string {
	if name == "" || t.LocalFilter(name) != name {
		return name
	}
	return t.Filter(name)
}

// testPermission tests whether c may now publish to or receive a topic.
func (e *Explainer) testPermission(c *adminapi.Client, action, topic string) (v adminapi.Verdict, err error) {
	t, id := tenant.Split(c.ID)
	query := url.Values{"user": {c.User}, "client": {id}, "listener": {c.Listener}, "tenant": {string(t)}, action: {t.LocalFilter(topic)}}
	if host, err := netip.ParseAddrPort(c.Address); err == nil {
		query.Set("address", host.Addr().Unmap().String())
	}
	maps.DeleteFunc(query, func(_ string, values []string) bool { return values[0] == "" })
	err = e.Get("/api/v1/access/test?"+query.Encode(), &v)
	return v, err
}

// eachPage fetches a paginated list, until its end or until visit returns false or an error.
func eachPage[T any](e *Explainer, path string, parameters url.Values, visit func([]T) (more bool, err error)) error {
	for v := maps.Clone(parameters); ; {
		var page adminapi.Page[T]
		if err := e.Get(path+"?"+v.Encode(), &page); err != nil {
			return err
		}
		e.Missing = slices.Compact(slices.Sorted(slices.Values(append(e.Missing, page.Missing...))))
		if more, err := visit(page.Items); err != nil || !more || page.Next == "" {
			return err
		}
		v.Set("after", page.Next)
	}
}

// onNode restricts a request to the selected node, if there is one.
func (e *Explainer) onNode(path string) string {
	switch {
	case e.node == "":
		return path
	case strings.Contains(path, "?"):
		return path + "&node=" + url.QueryEscape(e.node)
	}
	return path + "?node=" + url.QueryEscape(e.node)
}

// formatTime formats a timestamp of the admin API as a time of day, with the date unless it is
// today.
func (e *Explainer) formatTime(date string) string {
	t := parseAPITime(date).In(e.Zone)
	if t.Format(time.DateOnly) != time.Now().In(e.Zone).Format(time.DateOnly) {
		return t.Format(time.DateTime + ".000")
	}
	return t.Format("15:04:05.000")
}

func (e *Explainer) formatDate(date string) string {
	return parseAPITime(date).In(e.Zone).Format(time.DateTime)
}

// printable quotes s if it contains control characters or invalid UTF-8.
func printable(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) || !utf8.ValidString(s) {
		return strconv.Quote(s)
	}
	return s
}

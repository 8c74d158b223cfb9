package explain

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

const (
	// searchWindow is how far before and after --at to search for a message.
	searchWindow = 5 * time.Minute
	// maxExplainedSubscribers limits the number of subscribers whose outcome is reported.
	maxExplainedSubscribers = 50
)

// explainPast finds a message in the history and adds its delivery outcome for client, or for all
// subscribers if client is empty.
func (e *Explainer) explainPast(s *adminapi.ExplainQuery, client string) error {
	e.Refusals = []adminapi.Refusal{}
	v := url.Values{"filter": {cmp.Or(s.Filter, "#")}}
	if !s.At.IsZero() {
		v.Set("since", s.At.Add(-searchWindow).Format(time.RFC3339Nano))
		v.Set("until", s.At.Add(searchWindow).Format(time.RFC3339Nano))
	}
	// The query for history gaps makes all nodes flush their buffered history. Run it first, so
	// that the search below can also find a message that was still buffered.
	var gaps adminapi.Page[adminapi.Gap]
	err := e.Get("/api/v1/history/gaps?"+v.Encode(), &gaps)
	if err == nil {
		e.Message, err = e.findMessage(s, v)
	}
	switch {
	case err != nil:
		return err
	case e.Message == nil:
		e.describeNotFound(s, gaps.Items)
		return nil
	}
	e.describePublish(e.Message)
	if err := e.explainNonClientDrops(); err != nil {
		return err
	}
	return e.explainReceivers(client)
}

// findMessage returns the matching message closest to --at, or the latest one if --at is not set.
// It returns nil if no message matches.
func (e *Explainer) findMessage(s *adminapi.ExplainQuery, within url.Values) (found *adminapi.PastMessage, err error) {
	sides := []url.Values{{"order": {"newest"}}}
	if !s.At.IsZero() {
		sides = []url.Values{{"order": {"newest"}, "until": {s.At.Format(time.RFC3339Nano)}}, {"since": {s.At.Format(time.RFC3339Nano)}}}
	}
	distance := func(m *adminapi.PastMessage) time.Duration { return parseAPITime(m.Time).Sub(s.At).Abs() }
	for _, side := range sides {
		v := url.Values{"limit": {"1"}}
		if s.Payload != "" {
			v.Set("contains", s.Payload)
		}
		maps.Copy(v, within)
		maps.Copy(v, side)
		var page adminapi.Page[adminapi.PastMessage]
		if err := e.Get("/api/v1/history/messages?"+v.Encode(), &page); err != nil {
			return nil, err
		}
		if len(page.Items) > 0 && (found == nil || distance(&page.Items[0]) < distance(found)) {
			found = &page.Items[0]
		}
	}
	return found, nil
}

// parseAPITime parses a timestamp from the admin API. It returns the zero time if text is empty or
// invalid.
func parseAPITime(text string) time.Time {
	date, _ := time.Parse(time.RFC3339, text)
	return date
}

// describeNotFound adds findings on why the history may have no matching message.
func (e *Explainer) describeNotFound(s *adminapi.ExplainQuery, gaps []adminapi.Gap) {
	if s.At.IsZero() {
		e.addFinding("No matching message was found in the history.")
	} else {
		e.addFinding("No matching message was found in the history within %.0f minutes of %s.", searchWindow.Minutes(), s.At.In(e.Zone).Format(time.DateTime))
	}
	for _, g := range gaps {
		e.addFinding("The history may be incomplete from %s to %s: %s.", parseAPITime(g.Since).In(e.Zone).Format(time.DateTime), parseAPITime(g.Until).In(e.Zone).Format(time.DateTime), g.Detail)
	}
	e.addFinding("The history does not include rejected messages, removed messages or messages published to queues. To see which of a publisher's messages were rejected, run: millrace explain CLIENT")
}

// describePublish adds findings on when m was published, by which client, and to how many
// destinations.
func (e *Explainer) describePublish(m *adminapi.PastMessage) {
	payload := fmt.Sprint(len(m.PayloadBase64), " bytes")
	if m.Payload != nil {
		payload = printable(fmt.Sprintf("%.200s", *m.Payload))
	}
	e.addFinding("Recorded: at %s, %s published to %s with QoS %d: %s", parseAPITime(m.Time).In(e.Zone).Format("2006-01-02 15:04:05.000"),
		cmp.Or(printable(m.Client), "an operator"), printable(m.Topic), m.QoS, payload)
	switch n := m.Receivers; {
	case n == nil:
		e.addFinding("The number of recipients was not recorded. This is normal for will messages and some QoS 2 messages.")
	case *n == 0:
		e.addFinding("Recorded: no subscription matched, so the message was not delivered.")
	case *n == history.ManyReceivers:
		e.addFinding("Recorded: the message was routed to %d or more destinations. A destination is a local subscriber, a shared subscription group or another node.", *n)
	default:
		e.addFinding("Recorded: the message was routed to %s. A destination is a local subscriber, a shared subscription group or another node.", describeDestinations(*n))
	}
	if m.Retain {
		e.addFinding("Recorded: the retain flag was set, so later subscribers may also have received the message.")
	}
}

func describeDestinations(n int) string {
	if n == 1 {
		return "1 destination"
	}
	return fmt.Sprint(n, " destinations")
}

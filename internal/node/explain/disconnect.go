package explain

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// disconnectDescriptions explains the causes of a disconnect.
var disconnectDescriptions = map[string]string{
	session.Lost.String():               "the network failed, or the client closed the connection without DISCONNECT",
	session.ClientDisconnected.String(): "the client sent DISCONNECT",
	session.TakenOver.String():          "another connection used the same client ID",
	session.KeepAliveExpired.String():   "the client sent nothing for 1.5 times its keep alive interval",
	session.ProtocolViolation.String():  "the client sent a packet that the broker rejected",
	session.OverLimit.String():          "the client exceeded a limit, or did not keep up with its messages",
	session.Kicked.String():             "an operator disconnected the client",
	session.Revoked.String():            "its login was no longer valid, it was banned, or its tenant was suspended",
	session.Redirected.String():         "the broker redirected the client to another server",
	session.Removed.String():            "the broker deleted the session",
	session.NodeDown.String():           "the client's node failed at or before that time",
}

// describeDisconnect formats the time, address and cause of a disconnect. The address and the
// reason may be empty.
func (e *Explainer) describeDisconnect(date, address, reason string) string {
	text := fmt.Sprintf("%s (%s ago)", e.formatTime(date), formatRoughDuration(time.Since(parseAPITime(date))))
	if address != "" {
		text += ", last connected from " + printable(address)
	}
	if reason != "" {
		text += ". Cause: " + printable(reason)
	}
	if more := disconnectDescriptions[reason]; more != "" {
		text += " (" + more + ")"
	}
	return text
}

// formatRoughDuration formats d with a precision that suits its length.
func formatRoughDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < time.Second:
		return "less than 1s"
	case d < time.Hour:
		d = d.Round(time.Second)
	case d < 2*day:
		d = d.Round(time.Minute)
	default:
		d = d.Round(day)
	}
	return config.FormatDuration(d)
}

// describeOffline adds findings on when and why an offline client left, and on its session.
func (e *Explainer) describeOffline(c *adminapi.Client) {
	if c.Since == "" {
		e.addFinding("%s is offline.", printable(c.ID))
	} else {
		e.addFinding("%s is offline since %s.", printable(c.ID), e.describeDisconnect(c.Since, c.Address, c.Reason))
	}
	switch {
	case !c.HasSession():
		e.addFinding("The client has no session, so no messages are queued for it.")
	case c.Ends == "":
		e.addFinding("Its session never expires. QoS 1 and 2 messages are queued for the client, and QoS 0 messages are dropped.")
	default:
		e.addFinding("Its session expires in %s, on %s. Until then, QoS 1 and 2 messages are queued for the client, and QoS 0 messages are dropped.",
			formatRoughDuration(time.Until(parseAPITime(c.Ends))), e.formatDate(c.Ends))
	}
}

// fetchConnections stores the recently ended connections of a client.
func (e *Explainer) fetchConnections(id string) error {
	var page adminapi.Page[adminapi.EndedConnection]
	err := e.Get(adminapi.PathOf("/api/v1/clients", id, "connections"), &page)
	e.Connections = page.Items
	return err
}

// describeConnections adds findings on the recently ended connections. It omits the last one if
// describeOffline has described it.
func (e *Explainer) describeConnections() {
	list := e.Connections
	if len(list) > 0 && (e.Client == nil || e.Client.Connected) {
		e.addFinding("Its last disconnect was at %s.", e.describeDisconnect(list[0].Until, list[0].Address, list[0].Reason))
	}
	if len(list) < 2 {
		return
	}
	counts := map[string]int{}
	for _, c := range list {
		counts[c.Reason]++
	}
	reasons := slices.SortedFunc(maps.Keys(counts), func(a, b string) int { return cmp.Or(counts[b]-counts[a], cmp.Compare(a, b)) })
	for i, reason := range reasons {
		reasons[i] = fmt.Sprintf("%s (%d)", reason, counts[reason])
	}
	e.addFinding("Causes of %d recent disconnects since %s: %s.", len(list), e.formatTime(list[len(list)-1].Until), strings.Join(reasons, ", "))
}

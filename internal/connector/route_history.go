package connector

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

// routeRecord is a current or former topic filter of a connector. Records are kept in
// the catalog, because two kinds of filter still matter after they are removed from the
// settings:
//   - An inbound filter stays subscribed at the remote broker.
//   - An outbound filter on a queue other than the connector's own can leave a backlog. Those
//     messages must be distinguished from messages that the connector was never meant to send.
type routeRecord struct {
	Connector string `json:"connector"`
	Filter    string `json:"filter"`
	Inbound   bool   `json:"inbound,omitempty"`
	// Summary marks a record that describes a whole connector instead of one filter. Its Filter
	// field holds a digest of the connector's URL and outbound routes.
	Summary bool `json:"summary,omitempty"`
	// Removed is when the filter was removed, in Unix milliseconds, or 0 while it is configured.
	//
	// If the filter was the connector's last one for a queue, messages keep accumulating in that
	// queue after the removal. Removed is then moved forward to the time at which a new filter for
	// that queue is added; see isReplacedNow.
	Removed int64 `json:"removed,omitempty"`
}

// sharesGroup reports whether both records are outbound filters of one connector for the same
// queue, and so use the same consumer group.
func (r routeRecord) sharesGroup(other routeRecord) bool {
	a, b := config.ConnectorRoute{Filter: r.Filter}, config.ConnectorRoute{Filter: other.Filter}
	return !r.Inbound && !other.Inbound && !r.Summary && !other.Summary && r.Connector == other.Connector && a.Queue() == b.Queue()
}

// isReplacedNow reports whether the change from the previous to the current records adds a
// replacement for the removed filter r. Until a replacement is added, messages keep accumulating
// for the connector's consumer group. Two conditions must hold:
//   - A current filter has the same connector and queue as r.
//   - r was the last filter for that queue: every other such filter in previous was removed no
//     later than r.
func isReplacedNow(r routeRecord, previous, current []routeRecord) bool {
	outlasted := func(other routeRecord) bool {
		return (other.Removed == 0 || other.Removed > r.Removed) && r.sharesGroup(other)
	}
	return slices.ContainsFunc(current, r.sharesGroup) && !slices.ContainsFunc(previous, outlasted)
}

// maxRemovedRoutes limits the records of removed filters. The oldest are deleted first.
const maxRemovedRoutes = 1000

// listRoutes returns the records for the configured filters. A connector whose URL is not resolved
// keeps its old ones, because the syntax of routes depends on the URL.
func listRoutes(all map[string]config.Connector, old []routeRecord) (list []routeRecord) {
	for name, k := range all {
		if k.URL.IsReference() {
			list = append(list, slices.DeleteFunc(slices.Clone(old), func(r routeRecord) bool { return r.Connector != name || r.Removed != 0 })...)
			continue
		}
		digest := sha256.Sum256(fmt.Appendf(nil, "%q %q", string(k.URL), k.Out))
		list = append(list, routeRecord{Connector: name, Filter: hex.EncodeToString(digest[:8]), Summary: true})
		for _, r := range k.OutRoutes() {
			if r.Queue() != "" {
				list = append(list, routeRecord{Connector: name, Filter: r.Filter})
			}
		}
		if !driver.KindOf(&k).HasNamedTopics {
			in, _ := config.ParseInRoutes(k.In, false)
			for _, r := range in {
				list = append(list, routeRecord{Connector: name, Filter: r.Filter, Inbound: true})
			}
		}
	}
	slices.SortFunc(list, func(a, b routeRecord) int {
		return cmp.Or(cmp.Compare(a.Connector, b.Connector), cmp.Compare(a.Filter, b.Filter))
	})
	return list
}

func decodeRoutes(text []byte) (list []routeRecord) {
	_ = json.Unmarshal(text, &list) // it is empty, or from NextRoutes
	return list
}

// NextRoutes returns the encoded records of the connectors' filters after a change of the settings
// at the given node time. previous is its last result, or nil.
func NextRoutes(previous []byte, all map[string]config.Connector, now int64) []byte {
	old := decodeRoutes(previous)
	current := listRoutes(all, old)
	var removed []routeRecord
	for _, r := range old {
		at := r.Removed
		if at == 0 || isReplacedNow(r, old, current) {
			at = now
		}
		if r.Removed = 0; !r.Summary && !slices.Contains(current, r) {
			r.Removed = at
			removed = append(removed, r)
		}
	}
	// Cannot fail.
	text, _ := json.Marshal(slices.Concat(removed[max(0, len(removed)-maxRemovedRoutes):], current))
	return text
}

// replaceRoutes replaces the records, and returns the connectors whose URL or outbound routes have
// changed. The caller must hold the changing mutex.
func (con *Connectors) replaceRoutes(next []routeRecord) (changed []string) {
	for _, r := range con.routes {
		if r.Summary && !slices.Contains(next, r) {
			changed = append(changed, r.Connector)
		}
	}
	con.routes = next
	return changed
}

// listRemovedRoutes returns the filters that a connector no longer has. The caller must hold the
// changing mutex.
func (con *Connectors) listRemovedRoutes(name string) []routeRecord {
	return slices.DeleteFunc(slices.Clone(con.routes), func(r routeRecord) bool { return r.Connector != name || r.Removed == 0 || r.Summary })
}

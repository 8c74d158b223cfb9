package connector

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// routeRecord is a current or former topic filter of a connector on this node. Records are kept in
// the data directory, because two kinds of filter still matter after they are removed from the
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

// listRoutes returns the records for the configured filters.
func listRoutes(all map[string]config.Connector) (list []routeRecord) {
	for name, k := range all {
		digest := sha256.Sum256(fmt.Appendf(nil, "%q %q", string(k.URL), k.Out))
		list = append(list, routeRecord{Connector: name, Filter: hex.EncodeToString(digest[:8]), Summary: true})
		for _, r := range k.OutRoutes() {
			if r.Queue() != "" {
				list = append(list, routeRecord{Connector: name, Filter: r.Filter})
			}
		}
		if !kindOf(&k).hasNamedTopics {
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

// loadRoutes reads the records of the previous run.
func (con *Connectors) loadRoutes() {
	if err := con.o.Dir.ReadJSON(datadir.RoutesFile, &con.routes); err != nil {
		con.o.Log.Error("failed to read the saved connector filters; cannot detect filters that were removed since the last run", "error", err)
	}
}

// recordRoutes updates and saves the filter records after the settings have changed. It also stops
// the queues of removed connectors from capturing. It returns the connectors whose URL or outbound
// routes have changed. The caller must hold the changing mutex.
func (con *Connectors) recordRoutes(all map[string]config.Connector) (changed []string) {
	current := listRoutes(all)
	var removed []routeRecord
	now := con.o.Queues.Clock().Now()
	for _, r := range con.routes {
		if _, exists := all[r.Connector]; r.Summary && exists {
			if !slices.Contains(current, r) {
				changed = append(changed, r.Connector)
			}
			continue
		} else if r.Summary && con.stopCapturing(r.Connector) {
			continue
		}
		at := r.Removed
		if at == 0 || isReplacedNow(r, con.routes, current) {
			at = now
		}
		r.Removed = 0
		if !slices.Contains(current, r) {
			r.Removed = at
			removed = append(removed, r)
		}
	}
	next := slices.Concat(removed[max(0, len(removed)-maxRemovedRoutes):], current)
	if slices.Equal(next, con.routes) {
		return changed
	}
	con.routes = next
	text, err := json.Marshal(next)
	if err == nil {
		err = con.o.Dir.Write(datadir.RoutesFile, string(text)+"\n")
	}
	if err != nil {
		con.o.Log.Error("failed to save the connector filters; removed filters will not be detected after a restart", "error", err)
	}
	return changed
}

// stopCapturing removes the capture filters from the queue of a removed connector, and reports
// whether that succeeded. The backlog stays in the queue.
func (con *Connectors) stopCapturing(name string) bool {
	q := con.o.Queues.Find([]byte(QueueOf(name)))
	if q == nil || len(q.Settings().Capture) == 0 {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	s := catalog.QueueSettings{Queue: q.Settings().Clone()}
	s.Capture = []string{}
	if err := con.o.Queues.Declare(ctx, q.Name, s); err != nil {
		con.o.Log.Error("the queue of a removed connector still captures messages; delete the queue, or restart the node to retry", "queue", q.Name, "error", err)
		return false
	}
	con.o.Log.Info("connector removed; its queue keeps the backlog until you delete the queue or restore the connector", "queue", q.Name)
	return true
}

// listRemovedRoutes returns the filters that a connector no longer has. The caller must hold the
// changing mutex.
func (con *Connectors) listRemovedRoutes(name string) []routeRecord {
	return slices.DeleteFunc(slices.Clone(con.routes), func(r routeRecord) bool { return r.Connector != name || r.Removed == 0 || r.Summary })
}

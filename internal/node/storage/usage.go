package storage

import (
	"cmp"
	"slices"
	"strings"
	"unicode"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/queues"
)

// DataKind is a kind of data on a node's disk.
type DataKind uint8

// The kinds of data.
const (
	QueueData     DataKind = iota
	BacklogData            // of a shared subscription group
	ConnectorData          // a connector's own queue, or its dead-letter queue
	SessionData
	RetainedData
	HistoryData
	// ReclaimableData is the rest of the files: dead data, and log space that awaits reuse.
	ReclaimableData

	// DataKinds is the number of kinds.
	DataKinds
)

var dataKindNames = [DataKinds]string{"queue", "backlog", "connector", "sessions", "retained", "history", "reclaimable"}

// String returns the name of the kind in the admin API and in metrics.
func (k DataKind) String() string { return dataKindNames[k] }

// connectorQueuePrefix begins the names of the connectors' queues.
const connectorQueuePrefix = queues.ConnectorGroup + "."

// UsageItem is the disk space of one queue, backlog or connector, or of all data of another kind.
type UsageItem struct {
	Kind  DataKind
	Name  string // of the queue, the shared subscription or the connector; otherwise ""
	Bytes int64
}

// PurgeCommand returns the shell command that deletes the item's data. A word in capitals is a
// placeholder. It returns "" for ReclaimableData, and for HistoryData, whose deleted messages keep
// their space.
func (i UsageItem) PurgeCommand() string {
	switch i.Kind {
	case QueueData:
		if strings.HasPrefix(i.Name, "-") {
			return "millrace queue purge -- " + i.Name
		}
		return "millrace queue purge " + i.Name
	case ConnectorData:
		return "millrace queue purge " + connectorQueuePrefix + i.Name
	case BacklogData:
		if !i.HasPlainName() {
			return "millrace group purge GROUP"
		}
		return "millrace group purge '" + i.Name + "'"
	case SessionData:
		return "millrace client purge CLIENT"
	case RetainedData:
		return "millrace pub -r -q 1 --empty TOPIC"
	}
	return ""
}

// HasPlainName reports whether the name is short, printable and safe between single quotes in a
// shell. Clients choose the names of backlogs.
func (i UsageItem) HasPlainName() bool {
	const maxBytes = 256
	return len(i.Name) <= maxBytes && !strings.ContainsFunc(i.Name, func(r rune) bool { return !unicode.IsPrint(r) || r == '\'' || r == '\\' })
}

// DiskUsage is the disk space of a node, in bytes.
type DiskUsage struct {
	Files  int64            // the write-ahead log and the tables of the session store
	ByKind [DataKinds]int64 // adds up to Files
	Items  []UsageItem      // largest first, without empty ones; adds up to Files

	Free, MinFree int64 // see wal.Log.FreeBytes and storage.min_free
	IsFull        bool  // see wal.Log.Full
}

// Usage estimates what uses the node's disk. It reads no file, and takes time in proportion to the
// number of partitions and the size of the log's index.
func (s *Storage) Usage() DiskUsage {
	log := s.WAL.Usage()
	u := DiskUsage{Files: log.Files, Free: max(0, s.WAL.FreeBytes()), MinFree: s.minFree, IsFull: s.WAL.Full()}
	items := limitTotal(s.measureQueues(), log.Live)
	if s.Sessions != nil {
		tables := s.Sessions.Tables.Usage()
		u.Files += tables.Files
		items = append(items, UsageItem{Kind: SessionData, Bytes: tables.Sessions}, UsageItem{Kind: RetainedData, Bytes: tables.Retained})
	}
	items = limitTotal(items, u.Files)
	items = append(items, UsageItem{Kind: ReclaimableData, Bytes: u.Files - sumBytes(items)})
	u.Items = slices.DeleteFunc(items, func(i UsageItem) bool { return i.Bytes <= 0 })
	slices.SortStableFunc(u.Items, func(a, b UsageItem) int { return cmp.Compare(b.Bytes, a.Bytes) })
	for _, i := range u.Items {
		u.ByKind[i.Kind] += i.Bytes
	}
	return u
}

// measureQueues returns the live data of this node's replicas of all queues, including the internal
// ones.
func (s *Storage) measureQueues() []UsageItem {
	all := append(s.Queues.Queues(), s.Queues.Backlogs()...)
	if history := s.Queues.History(); history != nil {
		all = append(all, history)
	}
	items := make([]UsageItem, len(all))
	for n, q := range all {
		items[n] = classifyQueue(q.Name)
		for _, p := range q.Partitions() {
			items[n].Bytes += p.LiveBytes()
		}
	}
	return items
}

// classifyQueue returns the item for a queue, without its size.
func classifyQueue(name string) UsageItem {
	switch connector, isConnector := strings.CutPrefix(name, connectorQueuePrefix); {
	case name == catalog.History:
		return UsageItem{Kind: HistoryData}
	case catalog.IsBacklog(name):
		return UsageItem{Kind: BacklogData, Name: name}
	case isConnector:
		return UsageItem{Kind: ConnectorData, Name: connector}
	}
	return UsageItem{Kind: QueueData, Name: name}
}

// limitTotal scales the items down in place if their sum exceeds limit. They are upper estimates.
func limitTotal(items []UsageItem, limit int64) []UsageItem {
	if total := sumBytes(items); total > limit {
		for i := range items {
			items[i].Bytes = int64(float64(items[i].Bytes) * float64(limit) / float64(total))
		}
	}
	return items
}

func sumBytes(items []UsageItem) (total int64) {
	for _, i := range items {
		total += i.Bytes
	}
	return total
}

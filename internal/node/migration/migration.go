// Package migration imports the retained messages and persistent sessions of a mosquitto.db.
//
// An import runs twice: once to check everything, and once to store it. In a cluster, each node
// reads the whole file and handles the sessions of the shards that it serves. One node handles the
// retained messages. Existing sessions and retained messages are never replaced, so an interrupted
// import can be repeated. See "Importing sessions" in docs/design/sessions.md.
package migration

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/mosquittodb"
)

// Importer imports files into one node. It is safe for concurrent use.
type Importer struct {
	Broker *broker.Broker
	Clock  *clock.Clock
	// Users is nil if an embedding program has replaced authentication. Sessions then keep their
	// usernames unchecked.
	Users       *access.Authenticator
	MemoryLimit int64 // the node's limit in bytes, or 0
	// Upload is the file of the import that this node coordinates, or nil. Other nodes read it.
	Upload atomic.Pointer[Upload]
}

// Upload is a file that a node has received.
type Upload struct {
	ID   string
	Data []byte
}

// MaxFileSize returns the size in bytes of the largest file that the node accepts. The file, its
// decoded form and the imported state are all in memory at once.
func (im *Importer) MaxFileSize() int64 {
	const limit = 1<<31 - 1
	if im.MemoryLimit > 0 {
		return min(limit, im.MemoryLimit/8)
	}
	return limit
}

// Task is one node's part of an import.
type Task struct {
	Tenant tenant.ID // receives the topics and sessions of its clients; may be empty
	// AssumeTenant also imports the items of clients whose tenant is unknown, or that have none.
	AssumeTenant bool
	// MountPoint is the prefix that selects the tenant's topics, and is removed from them. It can
	// also be NoMountPoint, or empty if it is unknown.
	MountPoint string
	// Anonymous lists the client IDs whose sessions get no owner. A final * matches any suffix.
	Anonymous []string
	// KeepUsernames accepts the username of a session that may be anonymous.
	KeepUsernames bool
	// TrustPublishers imports retained messages without their publishers, so that ACL rules do not
	// withhold them.
	TrustPublishers bool
	Retained        bool   // handle the retained messages
	Shards          uint64 // bit mask; handle the sessions of those that the node serves
	Store           bool   // false only checks and counts
}

// readsRetained is also true in every checking pass, because each node checks its own limits.
func (t *Task) readsRetained() bool { return t.Retained || !t.Store }

// ImportCounts counts the items of one kind in a file.
type ImportCounts struct {
	Imported int `json:"imported" doc:"Items that were imported, or that a dry run would import."`
	Existing int `json:"existing" doc:"Items that were skipped because the topic already has a retained message, or the client ID a session."`
	Expired  int `json:"expired" doc:"Items that were skipped because they have expired, or are messages on the old broker's $SYS topics."`
	Invalid  int `json:"invalid" doc:"Items that cannot be imported; see 'problems'."`
}

func (c *ImportCounts) add(o ImportCounts) {
	*c = ImportCounts{c.Imported + o.Imported, c.Existing + o.Existing, c.Expired + o.Expired, c.Invalid + o.Invalid}
}

// ImportReport is the result of an import.
type ImportReport struct {
	Retained      ImportCounts `json:"retained"`
	Sessions      ImportCounts `json:"sessions"`
	Subscriptions ImportCounts `json:"subscriptions"`
	Messages      ImportCounts `json:"messages" doc:"Queued and in-flight messages of the sessions."`
	Unowned       int          `json:"unowned" doc:"Imported sessions that belong to no user, so that any client with the client ID can resume them."`
	Shortened     int          `json:"shortened" doc:"Imported sessions whose expiry interval was lowered to limits.max_session_expiry."`
	Problems      []string     `json:"problems,omitempty" doc:"Reasons for the first 100 invalid items."`
	Warnings      []string     `json:"warnings,omitempty"`
}

const maxProblems = 100

// Add adds the result of another Task.
func (r *ImportReport) Add(o *ImportReport) {
	r.Retained.add(o.Retained)
	r.Sessions.add(o.Sessions)
	r.Subscriptions.add(o.Subscriptions)
	r.Messages.add(o.Messages)
	r.Unowned, r.Shortened = r.Unowned+o.Unowned, r.Shortened+o.Shortened
	r.Problems = append(r.Problems, o.Problems[:min(len(o.Problems), maxProblems-len(r.Problems))]...)
	r.Warnings = append(r.Warnings, o.Warnings...)
}

func (r *ImportReport) addProblem(format string, args ...any) {
	if len(r.Problems) < maxProblems {
		r.Problems = append(r.Problems, fmt.Sprintf(format, args...))
	}
}

// Limits on what is written before the import waits for the disk.
const (
	batchItems = 1000
	batchBytes = 2 << 20
)

// Read decodes a file for Run. An error means that the file is damaged or of an unknown format.
func Read(data []byte) (*mosquittodb.Database, error) {
	db, err := mosquittodb.Parse(data)
	if err == nil {
		routeInbound(db)
	}
	return db, err
}

// Run performs a task, and returns the bit mask of the shards that it has handled. It skips invalid
// items and reports them. After an error, the report counts what was stored before it.
func (im *Importer) Run(ctx context.Context, db *mosquittodb.Database, t Task) (r *ImportReport, shards uint64, err error) {
	c := &converter{Importer: im, Task: t, report: new(ImportReport), now: im.Clock.Now(), messages: map[*mosquittodb.StoredMessage]convertedMessage{}}
	if err := im.Broker.Importer.CheckImport(0, 0); err != nil {
		return c.report, 0, err
	}
	c.Shards &= im.Broker.Shards.ServedShards()
	err = c.findMountPoints(db)
	if err == nil {
		err = c.predictLogins(ctx, db)
	}
	if err != nil {
		return c.report, 0, err
	}
	if db.Truncation != "" {
		c.report.addProblem("the file is probably truncated: %s; copy it again, or use --skip-invalid if its size and checksum match the original", db.Truncation)
	}
	if t.readsRetained() {
		if err := c.importRetained(ctx, db); err != nil {
			return c.report, 0, err
		}
	}
	if !t.Retained {
		c.report = new(ImportReport)
	} else if !db.AtShutdown {
		c.report.Warnings = []string{"Mosquitto was running when it wrote the file, so later changes are missing; stop Mosquitto to get a current file"}
	}
	if t.Retained && t.Tenant == "" && !t.AssumeTenant && im.Users != nil && im.Users.HasLoginService() {
		c.report.Warnings = append(c.report.Warnings, "the items are imported outside all tenants; if your HTTP service assigns tenants, use --tenant")
	}
	return c.report, c.Shards, c.importSessions(ctx, db)
}

func (c *converter) importRetained(ctx context.Context, db *mosquittodb.Database) error {
	list, size := c.listRetained(db)
	counts := &c.report.Retained
	if err := c.Broker.Importer.CheckImport(int64(len(list)), size); err != nil || !c.Store {
		if err == nil {
			counts.Imported = len(list)
		}
		return err
	}
	for len(list) > 0 {
		n := batchLength(list, func(m *message.Message) (int, int) { return 1, m.Size() })
		added, err := c.Broker.Importer.ImportRetained(ctx, list[:n])
		if err != nil {
			return err
		}
		counts.add(ImportCounts{Imported: added, Existing: n - added})
		list = list[n:]
	}
	return nil
}

func (c *converter) importSessions(ctx context.Context, db *mosquittodb.Database) error {
	list := c.listSessions(db)
	for len(list) > 0 {
		batch := list[:batchLength(list, convertedSession.measure)]
		added := make([]bool, len(batch))
		if c.Store {
			snapshots := make([]*session.Snapshot, len(batch))
			for i := range batch {
				snapshots[i] = batch[i].Snapshot
			}
			var err error
			if added, err = c.Broker.Importer.ImportSessions(ctx, snapshots); err != nil {
				return err
			}
		}
		for i, s := range batch {
			c.countSession(s, added[i] || !c.Store)
		}
		list = list[len(batch):]
	}
	return nil
}

// batchLength returns how many elements at the start of list form a batch. It is at least 1.
func batchLength[T any](list []T, measure func(T) (items, bytes int)) (n int) {
	for items, bytes := 0, 0; n < len(list) && items < batchItems && bytes < batchBytes; n++ {
		moreItems, moreBytes := measure(list[n])
		items, bytes = items+moreItems, bytes+moreBytes
	}
	return n
}

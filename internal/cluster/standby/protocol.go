// Package standby copies a cluster's Raft groups to a node that takes no part in them. The standby
// runs a Follower, which fetches committed entries from the Supplier of each node. See
// docs/design/standby.md.
package standby

import (
	"bufio"
	"encoding/gob"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// The messages are encoded with gob, which ignores the fields that a version does not know:
//
//	greeting ->  <- welcome
//	request  ->  <- any number of frames, the last of which has a summary
//	request  ->  ...

type greeting struct {
	Standby   catalog.Standby
	HasJoined bool // the catalog has listed the standby before
}

type welcome struct {
	Refusal string
	IsFinal bool // the refusal needs an operator
}

// request starts a round, in which a node sends the new entries of the groups that it leads.
type request struct {
	Positions []replog.MirrorPosition
	// MayReset lists the groups that may get a snapshot although the standby has a log of them.
	MayReset []uint64
	IsFull   bool          // the standby has no room for entries, except those of the catalog
	Lag      time.Duration // the age of the recovery point; 0 if there is none
}

type frame struct {
	Group    uint64
	Entries  []wal.Entry
	Snapshot *replog.MirrorSnapshot
	// State is a part of a session shard. The parts follow its snapshot, and an empty one ends
	// them.
	State   []byte
	Summary *summary
}

type summary struct {
	// Complete lists the groups of which the standby now has all that was acknowledged before the
	// request. Discontinued lists those that need a snapshot, and were not in MayReset.
	Complete, Discontinued []uint64
	HasRetained            bool  // the node has all retained messages on its disk
	Now                    int64 // node time
}

// frameBytes is the usual size limit of a frame.
const frameBytes = 1 << 20

// isRetained reports whether a group holds retained messages. Each node has its own such groups.
func isRetained(group uint64) bool {
	return group >= catalog.FirstShard+sessionstore.LocalMachine && group < catalog.FirstShard+sessionstore.Machines
}

// ListStores returns the groups that the session store holds on a standby.
func ListStores() (groups []uint64) {
	for shard := range uint64(sessionstore.Machines) {
		if group := catalog.FirstShard + shard; shard < catalog.SessionShards || isRetained(group) {
			groups = append(groups, group)
		}
	}
	return groups
}

// channel is a connection that carries messages.
type channel struct {
	conn    net.Conn
	timeout time.Duration // for a transfer to make progress
	out     *bufio.Writer
	encoder *gob.Encoder
	decoder *gob.Decoder
}

func newChannel(conn net.Conn, timeout time.Duration) *channel {
	c := &channel{conn: conn, timeout: timeout}
	c.out = bufio.NewWriterSize(c, 64<<10)
	c.encoder, c.decoder = gob.NewEncoder(c.out), gob.NewDecoder(bufio.NewReaderSize(c, 64<<10))
	return c
}

// Read implements io.Reader for the decoder.
func (c *channel) Read(b []byte) (int, error) {
	_ = c.conn.SetReadDeadline(time.Now().Add(c.timeout))
	return c.conn.Read(b)
}

// Write implements io.Writer for the encoder. It writes in parts, so that a slow link is no error.
func (c *channel) Write(b []byte) (total int, err error) {
	for n := 0; total < len(b) && err == nil; total += n {
		_ = c.conn.SetWriteDeadline(time.Now().Add(c.timeout))
		n, err = c.conn.Write(b[total:min(len(b), total+frameBytes/4)])
	}
	return total, err
}

// send writes a message, and those that are buffered.
func (c *channel) send(message any) error {
	if err := c.encoder.Encode(message); err != nil {
		return err
	}
	return c.out.Flush()
}

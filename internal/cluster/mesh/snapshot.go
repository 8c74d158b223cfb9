package mesh

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// A snapshot transfer starts with a u32 length, followed by the group number and the Raft message.
// The bulk data follows in chunks, each prefixed with a u32 length, and ends with an empty chunk.
// The receiver replies with one byte, which is 1 if it has stored the snapshot.

const (
	// snapshotTimeout limits the time to transfer one chunk of a snapshot.
	snapshotTimeout   = time.Minute
	snapshotChunkSize = 256 << 10
	// The receiver needs about three times as long for a chunk as the sender.
	snapshotPauseFactor = 16
	maxSnapshotPause    = 100 * time.Millisecond
	// maxSnapshot is the maximum size of a snapshot message, in bytes. It is large because a
	// queue's state can hold millions of message IDs for deduplication.
	maxSnapshot = 1 << 30
)

// errSnapshotRejected means that the receiving node has not opened the Raft group yet, or failed to
// store the snapshot.
var errSnapshotRejected = errors.New("the receiving node rejected the snapshot")

// sendSnapshot sends a snapshot message on a dedicated connection, so that it does not delay other
// traffic. It always reports the success or failure of the transfer to the Raft group, because the
// group pauses replication to the receiving replica until it has that report.
func (p *peer) sendSnapshot(group uint64, m *raftpb.Message) {
	select {
	case p.snapshots <- struct{}{}: // at most two concurrent transfers per peer
		defer func() { <-p.snapshots }()
	case <-p.ctx.Done():
		return
	}
	err := p.trySnapshot(group, m)
	if err != nil && !errors.Is(err, errSnapshotRejected) && p.ctx.Err() == nil {
		p.mesh.o.Log.Warn("failed to send a snapshot, retrying", "node", p.number, "group", group, "error", err)
	}
	p.mesh.groups.ReportSnapshot(group, m.GetTo(), err == nil)
}

func (p *peer) trySnapshot(group uint64, m *raftpb.Message) error {
	b := binary.AppendUvarint(make([]byte, 4), group)
	b, err := proto.MarshalOptions{}.MarshalAppend(b, m)
	if err != nil {
		return err
	}
	if len(b) > maxSnapshot {
		return fmt.Errorf("the snapshot is %d bytes, which exceeds the limit of %d", len(b), maxSnapshot)
	}
	binary.LittleEndian.PutUint32(b, uint32(len(b)-4))
	contents, err := p.mesh.groups.Export(group)
	if err != nil {
		return err
	}
	if contents != nil {
		defer contents.Close()
	}
	c, err := p.open(forSnapshot)
	if err != nil {
		return err
	}
	defer c.Close()
	defer closeOnStall(c)()
	_ = c.SetDeadline(time.Now().Add(snapshotTimeout))
	if _, err := c.Write(b); err != nil {
		return err
	}
	if err := writeSnapshotChunks(c, contents); err != nil {
		return err
	}
	if _, err := io.ReadFull(c, b[:1]); err != nil {
		return err
	}
	if b[0] != 1 {
		return errSnapshotRejected
	}
	return nil
}

// writeSnapshotChunks copies the reader's data to the connection in length-prefixed chunks,
// followed by an empty chunk. If the reader is nil, it writes only the empty chunk. After each
// full chunk it pauses for a multiple of the time that the chunk took, so a busy node sends slowly.
func writeSnapshotChunks(c net.Conn, from io.Reader) error {
	b := make([]byte, 4+snapshotChunkSize)
	for n, err := 0, error(nil); from != nil && err == nil; {
		began := time.Now()
		n, err = io.ReadFull(from, b[4:])
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		if n == 0 {
			break
		}
		binary.LittleEndian.PutUint32(b, uint32(n))
		_ = c.SetDeadline(time.Now().Add(snapshotTimeout))
		if _, err := c.Write(b[:4+n]); err != nil {
			return err
		}
		if n == snapshotChunkSize {
			time.Sleep(min(snapshotPauseFactor*time.Since(began), maxSnapshotPause))
		}
	}
	_, err := c.Write(make([]byte, 4))
	return err
}

// chunkReader reads the data written by writeSnapshotChunks.
type chunkReader struct {
	c    net.Conn
	r    io.Reader
	left uint32 // bytes remaining in the current chunk
	end  bool
}

// Read implements io.Reader.
func (r *chunkReader) Read(b []byte) (int, error) {
	if r.left == 0 && !r.end {
		_ = r.c.SetDeadline(time.Now().Add(snapshotTimeout))
		var head [4]byte
		if _, err := io.ReadFull(r.r, head[:]); err != nil {
			return 0, err
		}
		r.left = binary.LittleEndian.Uint32(head[:])
		r.end = r.left == 0
	}
	if r.end {
		return 0, io.EOF
	}
	n, err := r.r.Read(b[:min(len(b), int(r.left))])
	r.left -= uint32(n)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// readSnapshot receives a snapshot, passes it to its Raft group, and replies whether that
// succeeded.
func (p *peer) readSnapshot(c net.Conn, r io.Reader) error {
	_ = c.SetDeadline(time.Now().Add(snapshotTimeout))
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	n := binary.LittleEndian.Uint32(head[:])
	if n > maxSnapshot {
		return fmt.Errorf("the snapshot is too large: %d bytes", n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	group, m, err := parseMessage(b, func(b []byte) []byte { return b })
	if err != nil {
		return err
	}
	contents := bufio.NewReader(&chunkReader{c: c, r: r})
	_, err = contents.Peek(1)
	if err == nil {
		if err = p.mesh.groups.Import(group, contents); err != nil {
			// Treat the failure as a refusal, which is logged only at debug level. The usual cause
			// is that the Raft group is not open on this node yet.
			err = fmt.Errorf("%w: %w", errRefused, err)
		}
	} else if errors.Is(err, io.EOF) {
		err = nil
	}
	answer := []byte{1}
	if err != nil {
		answer[0] = 0
	} else {
		p.mesh.groups.Receive(p.number, group, m)
	}
	_ = c.SetDeadline(time.Now().Add(snapshotTimeout))
	_, failed := c.Write(answer)
	return errors.Join(err, failed)
}

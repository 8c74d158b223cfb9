package cluster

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

// A snapshot goes as the length of group and message, u32, and both, and then what belongs to it,
// in pieces with their lengths in front, u32, up to one of no length. The answer is one byte: 1
// when the other node has it on disk.

const (
	// snapshotTime bounds how long a piece of a snapshot may take from one node to the other.
	snapshotTime  = time.Minute
	snapshotPiece = 256 << 10
	// maxSnapshot bounds a message with a snapshot: the state of a queue, with the identifiers of
	// millions of messages that it would know again.
	maxSnapshot = 1 << 30
)

// errNotTaken: the other node does not have the group yet, or could not store the state.
var errNotTaken = errors.New("the other node did not take it")

// sendSnapshot sends a message with a snapshot on a connection of its own, so that nothing else
// waits behind it. The group hears how that ended in any case: until then it sends the replica
// nothing.
func (p *peer) sendSnapshot(group uint64, m *raftpb.Message) {
	select {
	case p.snapshots <- struct{}{}: // two at a time
		defer func() { <-p.snapshots }()
	case <-p.gone.Done():
		return
	}
	err := p.trySnapshot(group, m)
	if err != nil && !errors.Is(err, errNotTaken) && p.gone.Err() == nil {
		p.mesh.o.Log.Warn("a snapshot did not arrive, and is sent again", "node", p.number, "group", group, "error", err)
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
		return fmt.Errorf("it has %d bytes, more than %d", len(b), maxSnapshot)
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
	defer endWithoutProof(c)()
	_ = c.SetDeadline(time.Now().Add(snapshotTime))
	if _, err := c.Write(b); err != nil {
		return err
	}
	if err := writePieces(c, contents); err != nil {
		return err
	}
	if _, err := io.ReadFull(c, b[:1]); err != nil {
		return err
	}
	if b[0] != 1 {
		return errNotTaken
	}
	return nil
}

// writePieces writes what from has, if it is not nil, and the end.
func writePieces(c net.Conn, from io.Reader) error {
	b := make([]byte, 4+snapshotPiece)
	for n, err := 0, error(nil); from != nil && err == nil; {
		n, err = io.ReadFull(from, b[4:])
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		if n == 0 {
			break
		}
		binary.LittleEndian.PutUint32(b, uint32(n))
		_ = c.SetDeadline(time.Now().Add(snapshotTime))
		if _, err := c.Write(b[:4+n]); err != nil {
			return err
		}
	}
	_, err := c.Write(make([]byte, 4))
	return err
}

// chunkReader reads what writePieces wrote.
type chunkReader struct {
	c    net.Conn
	r    io.Reader
	left uint32 // of the piece that is being read
	end  bool
}

// Read implements io.Reader.
func (p *chunkReader) Read(b []byte) (int, error) {
	if p.left == 0 && !p.end {
		_ = p.c.SetDeadline(time.Now().Add(snapshotTime))
		var head [4]byte
		if _, err := io.ReadFull(p.r, head[:]); err != nil {
			return 0, err
		}
		p.left = binary.LittleEndian.Uint32(head[:])
		p.end = p.left == 0
	}
	if p.end {
		return 0, io.EOF
	}
	n, err := p.r.Read(b[:min(len(b), int(p.left))])
	p.left -= uint32(n)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// readSnapshot takes one, and says that it has.
func (p *peer) readSnapshot(c net.Conn, r io.Reader) error {
	_ = c.SetDeadline(time.Now().Add(snapshotTime))
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	n := binary.LittleEndian.Uint32(head[:])
	if n > maxSnapshot {
		return fmt.Errorf("a snapshot of %d bytes", n)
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
	if _, err = contents.Peek(1); err == nil {
		if err = p.mesh.groups.Import(group, contents); err != nil {
			err = fmt.Errorf("%w: %w", errRefused, err) // the group is not here yet, as a rule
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
	_ = c.SetDeadline(time.Now().Add(snapshotTime))
	_, failed := c.Write(answer)
	return errors.Join(err, failed)
}

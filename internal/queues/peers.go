package queues

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wire"
)

// What a partition says to its like on other nodes, and what it does for package replicas.

// Messages between them begin with their kind; those below 16 are of package replicas.
const (
	// Of consumers, to the leader. All have the group, and then the number of the slot, as
	// uvarints.
	msgJoin   = 16 // window uvarint | name of the group of consumers
	msgLeave  = 17 // slot 0: all
	msgSettle = 18 // term, token, Settlement: uvarints
	// of older nodes, which do not wait for msgHeard before they say that there is room, and do not
	// join again
	msgReady = 19
	// And from the leader.
	msgMessage = 32 // term, token, offset: uvarints | see appendDelivery
	msgLapsed  = 33 // term, token, offset: uvarints | whether it was the last delivery u8
	msgGone    = 34 // there is no such group of consumers
	msgHeard   = 35 // of the slot, or that it has no room: what was sent before has arrived
)

// What the leader is asked; the numbers between are of package replicas.
const (
	askStatus    = 1 // PartitionStatus
	askPeek      = 2 // offset, messages, bytes: uvarints; peeked
	askFollowers = 4 // name of a group of consumers; groupExpiryInfo
)

// peekResponse is what Peek gives.
type peekResponse struct {
	List  []StoredMessage `json:"list"`
	Next  uint64          `json:"next"`
	Error string          `json:"error,omitempty"`
}

// query asks the leader of the partition. ok is false if that is this node, or nobody: then this
// node answers as well as it can.
func (p *Partition) query(answer any, what byte, numbers ...uint64) (ok bool, err error) {
	p.mu.Lock()
	leader := p.mu.remote.leader
	p.mu.Unlock()
	if leader == 0 {
		return false, nil
	}
	var about []byte
	for _, n := range numbers {
		about = binary.AppendUvarint(about, n)
	}
	return true, p.peers().Query(leader, p.group, answer, what, about)
}

// Answer implements replicas.PartitionMachine.
func (p *Partition) Answer(what byte, about []byte) (answer any, ok bool) {
	switch what {
	case askStatus:
		return p.statusAsLeader(), true
	case askFollowers:
		return p.queue.followed(string(about)), true
	case askPeek:
		r := wire.Decoder{Rest: about}
		offset, most, maxBytes := r.Uvarint(), r.Uvarint(), r.Uvarint()
		if r.Bad {
			return nil, false
		}
		list, next, err := p.peekHere(offset, int(most), int(maxBytes))
		a := peekResponse{List: list, Next: next}
		if err != nil {
			a.Error = err.Error()
		}
		return a, true
	}
	return nil, true // of a later build
}

// FromPeer implements replicas.PartitionMachine.
func (p *Partition) FromPeer(node uint64, kind byte, body []byte) {
	if r := (wire.Decoder{Rest: body}); kind >= msgMessage {
		p.fromLeader(node, kind, &r)
	} else {
		p.fromConsumer(node, kind, &r)
	}
}

// Linked implements replicas.PartitionMachine: consumers join a leader there anew.
func (p *Partition) Linked(node uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := &p.mu.remote; f.leader == node {
		p.remoteBegin(node, f.term)
	}
}

// Unlinked implements replicas.PartitionMachine: the consumers on that node are gone.
func (p *Partition) Unlinked(node uint64) { p.leaveRemote(remoteConsumerID{node: node}) }

// Name implements replicas.PartitionMachine.
func (p *Partition) Name() (queue string, number int) { return p.queue.Name, p.Number }

// Log implements replicas.PartitionMachine.
func (p *Partition) Log() replicas.ReplicatedLog { return p.log }

// LogStatus implements replicas.PartitionMachine.
func (p *Partition) LogStatus() replicas.LogStatus {
	s := p.Status()
	return replicas.LogStatus{Leader: s.Leader, Replicas: s.Replicas}
}

const (
	// settleTime is how long consumers are given to settle what they have, before another node
	// leads. The rest is delivered again.
	settleTime = time.Second
	// settlePause is the time between two looks at how far they are.
	settlePause = time.Millisecond
)

// Yield implements replicas.PartitionMachine.
func (p *Partition) Yield() {
	for limit := time.Now().Add(settleTime); time.Now().Before(limit); time.Sleep(settlePause) {
		p.mu.Lock()
		d := p.mu.dispatcher
		if d != nil {
			d.Hold(true)
		}
		idle := d == nil || d.Idle() && !p.mu.settling && p.mu.again == nil
		p.mu.Unlock()
		if idle {
			return
		}
		p.Wake()
	}
}

// Resume implements replicas.PartitionMachine.
func (p *Partition) Resume() {
	p.mu.Lock()
	if d := p.mu.dispatcher; d != nil {
		d.Hold(false)
	}
	p.mu.Unlock()
	p.Wake()
}

// elsewhere tells whether another node leads.
func (d *Set) elsewhere(l *replog.Leadership) bool {
	return d.peers != nil && l.Node != 0 && l.Node != d.peers.Node()
}

// here tells whether this node leads, or is about to.
func (d *Set) here(l *replog.Leadership) bool {
	return d.peers == nil || l.Node == d.peers.Node()
}

// sure tells whether this node may hand out messages of the partition. After it has stood still it
// may not know that others lead by now, and hand out what it had: so it asks first, and has the
// partition woken when it knows. The caller holds the lock.
func (p *Partition) sure() bool {
	x := p.peers()
	if x == nil || p.log == nil || p.mu.used == 0 && len(p.mu.remote.inbox) == 0 {
		return true
	}
	stops := x.Stops()
	if stops == p.mu.surely {
		return true
	}
	if !p.mu.asks {
		p.mu.asks = true
		go p.makeSure(stops, p.mu.remote.leader) // ends within two seconds
	}
	return false
}

// confirmPause is the time until it is asked again after an error.
const confirmPause = 20 * time.Millisecond

// makeSure asks whether the leader is still the one that this node knows.
func (p *Partition) makeSure(stops, leader uint64) {
	err := p.log.(*replicas.ClusterLog).ConfirmLeader(leader)
	p.mu.Lock()
	p.mu.asks = false
	if err == nil {
		p.mu.surely = stops
	}
	p.mu.Unlock()
	switch {
	case err == nil:
		p.Wake()
	case !errors.Is(err, replog.ErrStopped):
		time.AfterFunc(confirmPause, p.Wake) // ends by itself
	}
}

package routing

import (
	"slices"
	"time"
)

// A will is published late if it was held back, or if another node publishes it for a dead node. By
// then the client may have reconnected to a different node and published a retained status message
// there, before the news of that connection has reached this node. If a retained will got its
// version at the time of publishing, it would have the higher version and replace that status
// message.
//
// A late will therefore waits for a fence, and gets no higher version. A fence is a version that
// every live node has confirmed.
//
// Before a node confirms, it announces the connections that it has accepted so
// far, and each announcement cancels that client's old will. Retained messages that the node
// publishes after confirming get higher versions than the fence, and so take precedence over the
// will.

const (
	// fenceTime is how long a fence waits for confirmations before a new one replaces it.
	fenceTime = 10 * time.Second
	// fenceWait is how long passWillFence blocks its caller, the epoch tracker, while it waits for
	// a new fence to be confirmed. The confirmations normally arrive within this time, so the wills
	// can be published without waiting for the tracker's next periodic call.
	fenceWait = 50 * time.Millisecond
)

// A willFence is one attempt to have a version confirmed by all live nodes.
type willFence struct {
	version uint64
	began   int64     // node time in milliseconds
	nodes   []uint64  // the live nodes at that time
	result  chan bool // receives whether all of them confirmed
}

// passWillFence returns a confirmed fence for the wills of a node's clients, or nil if the caller
// must try again later. Each fence is returned once. Only the epoch tracker's goroutine calls it.
func (n *PeerNodes) passWillFence(node uint64) *willFence {
	f := n.willFences[node]
	if f != nil && len(f.result) == 0 {
		return nil
	}
	if f == nil {
		f = n.beginWillFence()
		if n.willFences == nil {
			n.willFences = map[uint64]*willFence{}
		}
		n.willFences[node] = f
	}
	var confirmed bool
	select {
	case confirmed = <-f.result:
	case <-time.After(fenceWait):
		return nil
	}
	delete(n.willFences, node)
	isNew := func(live uint64) bool { return !slices.Contains(f.nodes, live) }
	if !confirmed || slices.ContainsFunc(*n.living.Load(), isNew) {
		return nil
	}
	return f
}

// beginWillFence starts a fence: it sends a new version to the live peers and asks them to confirm
// it. It uses only frames that all protocol versions support. A frameConnected carries the version
// as its connection number, and the response to a following frameTakeoverRequest serves as the
// confirmation.
// Both frames name the empty client identifier, which no client has.
func (n *PeerNodes) beginWillFence() *willFence {
	f := &willFence{began: n.b.Now(), version: n.connects.next(n.self), nodes: *n.living.Load(), result: make(chan bool, 1)}
	var asked []*peerNode
	for _, node := range f.nodes {
		if node != n.self {
			asked = append(asked, n.node(node))
		}
	}
	if len(asked) == 0 {
		f.result <- true
		return f
	}
	request := &pendingTakeover{asked: slices.Clone(asked), needsAll: true, done: func(failed bool) { f.result <- !failed }}
	question := n.takeovers.begin(request, fenceTime)
	for _, o := range asked {
		announced := o.out.add(frameConnected, n.appendConnected(nil, "", "", f.version, nil))
		requested := o.out.add(frameTakeoverRequest, appendTakeoverRequest(nil, question, "", "", n.connects.next(n.self)))
		if announced == nil || announced != requested { // the link is down or was replaced
			n.takeovers.end(question, true)
			break
		}
		requested.Flush()
	}
	return f
}

package broker

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Peers is the interface through which the broker routes messages on ordinary (non-queue) topics to
// the other nodes of a cluster. Package routing implements it. A standalone node has no Peers.
type Peers interface {
	FilterExchange
	ShardRoutes
	ConnectionReports
	RetainedVersions
	PeerHealth
	MessagesInTransit
	// Worker returns the per-worker state that w uses to send messages to peers.
	Worker(w *Worker) WorkerPeers
}

// FilterExchange tells the other nodes what this node's sessions have subscribed to.
type FilterExchange interface {
	// Subscribed reports that a subscription to filter was added (delta is 1) or removed (delta is
	// -1). For a durable session, the owner parameter is the index of the session's shard. For any
	// other session, it is sessionstore.Shards, a special value that stands for this node.
	// Subscribed is called with the client's mutex held.
	Subscribed(owner int, filter string, delta int)
	// CountOnlineMember is like Subscribed for the connected members of a shared subscription.
	CountOnlineMember(filter string, delta int)
	// SetGroupBusy announces whether all local members of a shared subscription lack room.
	SetGroupBusy(filter string, isBusy bool)
	// AddStoredFilters is like Subscribed for the subscriptions of a shard's unloaded sessions, and
	// takes ownership of counts. As a session loads, the broker reports its subscriptions as added
	// and its stored ones as removed, even before this call.
	AddStoredFilters(shard int, counts map[string]int)
	// KnowsFilters reports whether this node has a copy of the shard's filters.
	KnowsFilters(shard int) bool
}

// ShardRoutes directs the messages for a session shard to its owner, also while the shard moves.
type ShardRoutes interface {
	// Opening announces that this node is about to serve the given shards. The broker then calls
	// Opened and AddStoredFilters for each, in either order.
	Opening(shards []int)
	// Opened completes the opening of a shard. It delivers the messages that were held while the
	// shard had no owner, calls Shards.SetServing, and announces to the peers that this node owns
	// the shard in the given Raft term. It blocks until those steps are complete or ctx is done.
	Opened(ctx context.Context, shard int, term uint64)
	// Leaving reports that this node can no longer serve a shard. From then on, messages for the
	// shard's sessions are held for the next owner. The broker calls Closing afterwards.
	Leaving(shard int)
	// Closing announces to the peers that this node no longer serves the shards in the bit mask.
	// New messages for their sessions are held for the next owner.
	Closing(shards uint64)
	// Closed reports that the shards in the bit mask have finished closing: every message that this
	// node delivered to them has had its outcome reported. It is called after Closing.
	Closed(shards uint64)
	// Requeue sends a message to a shard's next owner, ahead of later messages. It is used for a
	// message that may not have been stored because this node stopped leading the shard.
	Requeue(shard int, m RequeuedMessage)
	// HasOwner reports whether this node is linked to the shard's owner and to a majority.
	HasOwner(shard int) bool
	// LastServed returns a version at which the previous owner of a shard still served its clients.
	LastServed(shard int) uint64
	// RequestReattach calls Shards.HastenReattach on the node that the token names.
	RequestReattach(shard int, token uint64)
	// ReportParked sends the result of Shards.ParkedShards to all nodes.
	ReportParked()
	// MayBeParked reports whether the node that a token names has reported the shard. The token 0
	// means any node.
	MayBeParked(shard int, token uint64) bool
}

// ConnectionReports tells the other nodes about connections, for takeovers and wills.
type ConnectionReports interface {
	// NextConnectionNumber returns an unused connection number, with even microseconds. Its low
	// byte is that of this node's number.
	NextConnectionNumber() uint64
	// AnnounceUnprobed calls Broker.RecordUnprobedConnect on all nodes. A linked peer does that
	// before it responds to a later takeover request.
	AnnounceUnprobed(clientID, user string)
	// AwaitsAnnouncements reports whether the link to a peer is so new that the peer's
	// announcements of connections may still be in transit. The peer may have accepted those
	// clients without waiting for this node. This state lasts one round trip, and at most a second.
	AwaitsAnnouncements() bool
	// Disconnected has the peers delete their copies of a connection's will message. number is the
	// result of WorkerPeers.Connected.
	Disconnected(clientID string, number uint64)
	// ReportDisconnect tells the peers the version at which a connection with a retained will has
	// ended, in case one of them has to publish that will.
	ReportDisconnect(clientID string, number, version uint64)
	// RankDisconnect returns the retained version that marks the end of a connection, if the client
	// may have replaced that connection on another node without this node knowing yet. Otherwise it
	// returns 0. will is the connection's retained will, of which only the topic and the sender are
	// used.
	RankDisconnect(will *message.Message, connection uint64) uint64
	// LastHadSocket returns a version at which a node still had the socket of a connection of the
	// given age, if the node has failed since then. Otherwise it returns 0. node is the low byte of
	// the node's number, as in a reattachment token.
	LastHadSocket(node uint8, age time.Duration) uint64
	// ReportLostConnection tells all nodes that the client has caused the end of the connection
	// with the given reattachment token, without a DISCONNECT. Its will then has no grace period.
	ReportLostConnection(token uint64)
	// WasConnectionLost reports whether any node has recently called ReportLostConnection.
	WasConnectionLost(token uint64) bool
}

// RetainedVersions orders the retained messages of each topic across the cluster.
type RetainedVersions interface {
	// Retain stores or clears a retained message by calling the set function. Each retained message
	// has a version, and the newest version of a topic wins across the cluster. If the topic
	// already has a newer version than *version, Retain does not call set. For a message published
	// on this node, *version is 0 and Retain assigns the version. connection is the number of the
	// client connection from which the message was just read, and otherwise 0.
	Retain(m *message.Message, connection uint64, version *uint64, set func() error) error
	// Rank returns the version for a later call of Retain, on any node, as if that call happened
	// now. It returns 0 if this is the only node. connection is as for Retain.
	Rank(m *message.Message, connection uint64) uint64
	// DeferRetained is called after a retained message from a peer has been stored in memory. It
	// returns true if this node is low on disk space, in which case the message must not be written
	// to disk now. The implementation then calls RetainedMessages.Save once there is
	// space.
	DeferRetained(version uint64) bool
	// RetainedVersion returns the version of a topic's retained message, or 0 if it has none.
	RetainedVersion(topic []byte) uint64
	// Restored is called for a retained message that was loaded from disk. The version argument is
	// the version stored with the message, or 0 if none was stored. An empty payload means that the
	// topic was cleared. Restored returns false if a newer version is known.
	Restored(m *message.Message, version uint64) bool
	// Expired reports that a topic's retained message has expired. It returns the message's
	// version, which is needed to prevent an older message from reappearing.
	Expired(topic []byte) (version uint64)
	// IsContested reports whether this node cannot tell yet if a retained message from the given
	// connection is newer than the topic's current one. The client may have connected to another
	// node before the current message was retained. The doubt ends when this node has received
	// recent updates from all nodes that could have such a connection.
	IsContested(topic []byte, sender, connection uint64) bool
	// ForgetUnsharedTombstones deletes the old tombstones of retained topics if IsOnlyNode is true.
	// It must be called periodically.
	ForgetUnsharedTombstones()
}

// PeerHealth reports which nodes this node can count on, and how far behind they are.
type PeerHealth interface {
	// IsConfirmedAlive reports whether this node is certain that its peers consider it alive. If
	// so, the peers do not publish the will messages of this node's clients.
	IsConfirmedAlive() bool
	// IsInMinority reports whether this node and its linked peers lack a majority.
	IsInMinority() bool
	// IsOnlyNode reports whether this node is known to be the only node in the cluster.
	IsOnlyNode() bool
	// Lag returns the highest lag of a peer or its stream, like Overload.LocalLag.
	Lag() time.Duration
	// ReportSessionsBehind has the peers call Overload.NoteSessionsBehind.
	ReportSessionsBehind()
}

// MessagesInTransit tracks the messages that this node has routed, but that have not arrived yet.
type MessagesInTransit interface {
	// IsReassigning reports whether any messages are still being reassigned from members that have
	// left a shared subscription group to other members.
	IsReassigning() bool
	// BuffersForLivePeer reports whether a live peer may still be missing messages that this node
	// has already acknowledged to their publishers. That happens when messages were buffered
	// because the link to the peer was down. A peer is live if the cluster considers it alive. The
	// method takes no lock.
	BuffersForLivePeer() bool
	// BuffersFor is like BuffersForLivePeer for one node.
	BuffersFor(node uint64) bool
	// BuffersMessagesOf reports whether a buffer for a live peer holds a message with the given
	// message.Message.Sender.
	BuffersMessagesOf(sender uint64) bool
	// HandOver passes messages that are buffered for unreachable peers to the nodes that route the
	// next messages of the same senders, so that the next messages cannot overtake them. owners
	// maps each sender to that node. The messages stay here if that node is unreachable too.
	HandOver(owners map[uint64]uint64)
	// AwaitReceipts blocks until the linked peers have received all messages routed so far, or ctx
	// is done.
	AwaitReceipts(ctx context.Context)
}

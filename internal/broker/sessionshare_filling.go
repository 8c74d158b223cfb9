package broker

import (
	"cmp"
	"slices"
	"time"
)

const (
	// minFilling is the part of a limit from which a session is listed in ShareStatus.Filling.
	minFilling = 0.25
	// maxFilling is the length of that list.
	maxFilling = 32
)

// SessionLimit identifies a limit of one session.
type SessionLimit uint8

// The limits of a session.
const (
	LimitOfMessages SessionLimit = iota
	LimitOfBytes
	LimitOfExpiry // an expiry interval that a setting has imposed
)

// FillingSession is a persistent session with messages that approaches a limit of its own.
type FillingSession struct {
	ClientID string
	Limit    SessionLimit
	Value    int64         // of the limit, in messages, bytes or seconds
	Used     float64       // the part of the limit that is in use
	Left     time.Duration // set for LimitOfExpiry
}

// noteIfFilling lists the client's session if it approaches a limit. The caller must hold c.mu.
func (n *sessionCensus) noteIfFilling(c *Client, now int64) {
	if !c.sess.Persistent() {
		return
	}
	maxMessages, maxBytes := c.sess.QueueLimits()
	ofMessages, ofBytes := c.sess.QueueUsage(now)
	f := FillingSession{ClientID: c.id(), Limit: LimitOfMessages, Value: int64(maxMessages), Used: ofMessages}
	if ofBytes > f.Used {
		f.Limit, f.Value, f.Used = LimitOfBytes, int64(maxBytes), ofBytes
	}
	if seen := c.lastSeen(); c.activeConn == nil && seen != nil && seen.At != 0 && c.sess.HasImposedExpiry() {
		expiry, elapsed := time.Duration(c.sess.ExpiryInterval())*time.Second, time.Duration(now-seen.At)*time.Millisecond
		if used := float64(elapsed) / float64(expiry); used > f.Used && used < 1 {
			f.Limit, f.Value, f.Used, f.Left = LimitOfExpiry, int64(c.sess.ExpiryInterval()), used, expiry-elapsed
		}
	}
	if f.Used < minFilling {
		return
	}
	if n.filling = append(n.filling, f); len(n.filling) == 16*maxFilling {
		n.keepFullest()
	}
}

// keepFullest sorts n.filling, and cuts it to maxFilling sessions.
func (n *sessionCensus) keepFullest() {
	slices.SortFunc(n.filling, func(x, y FillingSession) int {
		return cmp.Or(cmp.Compare(y.Used, x.Used), cmp.Compare(x.ClientID, y.ClientID))
	})
	n.filling = n.filling[:min(len(n.filling), maxFilling)]
}

package broker

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/millrace-mq/millrace/mqtt"
)

// A client library may repeat all its subscriptions in one packet. A large SUBSCRIBE or UNSUBSCRIBE
// is therefore handled in steps, each like a packet of its own with some of the filters. The packet
// stays unread until its last step, which sends the reason codes of all steps.

const (
	maxStepFilters = 1000
	// maxStepProperties limits the properties of a packet that needs steps, in bytes. Each step
	// reads them again.
	maxStepProperties = 64 << 10
	// minPacketFilters is the number of filters that a packet may have even if the client may hold
	// fewer. The excess is then refused in the SUBACK.
	minPacketFilters = 10_000
)

var (
	errMoreSteps      = errors.New("broker: the packet needs another step")
	errStepProperties = &mqtt.Error{Code: mqtt.PacketTooLarge, Reason: "the packet has more than 64 KiB of properties, and is too large for one step; divide it"}
)

// filterSteps is the progress of the packet at the start of a connection's input.
type filterSteps struct {
	client *Client           // a reattached connection has another, and starts over
	next   int               // offset of the next step's first filter in the packet's body
	codes  []mqtt.ReasonCode // of the finished steps
	isLast bool              // the current step ends the packet
}

// currentSteps returns nil unless a packet is being handled in steps.
func (c *Connection) currentSteps() *filterSteps {
	if c.rare == nil || c.rare.steps == nil || c.rare.steps.client != c.client {
		return nil
	}
	return c.rare.steps
}

// onFilters handles a SUBSCRIBE or UNSUBSCRIBE, or its next step. It returns errMoreSteps if the
// packet must be read again. It leaves malformed packets to the decoder.
func (c *Connection) onFilters(w *Worker, h mqtt.Header, body []byte) error {
	handle := (*Connection).onSubscribe
	if h.Type == mqtt.UNSUBSCRIBE {
		handle = (*Connection).onUnsubscribe
	}
	if len(body) <= maxStepFilters*filterLengthBytes {
		return handle(c, w, h, body)
	}
	first, s := c.findFirstFilter(body), c.currentSteps()
	if s == nil {
		if len(body) <= maxControlPacket && skipFilters(h.Type, body, first, maxStepFilters, maxControlPacket) == len(body) {
			return handle(c, w, h, body)
		}
		if err := c.checkFilterCount(h.Type, body, first); err != nil {
			return err
		}
		s = &filterSteps{client: c.client, next: first}
		c.ensureRare().steps = s
	}
	end := skipFilters(h.Type, body, s.next, maxStepFilters, maxControlPacket)
	s.isLast = end == len(body)
	if err := handle(c, w, h, slices.Concat(body[:first], body[s.next:end])); err != nil || s.isLast {
		return err
	}
	s.next = end
	c.yield(w)
	return errMoreSteps
}

const filterLengthBytes = 2

// findFirstFilter returns the offset that follows the packet identifier and the properties.
func (c *Connection) findFirstFilter(body []byte) int {
	const idBytes = 2
	if c.version != mqtt.V5 {
		return idBytes
	}
	size, width := binary.Uvarint(body[idBytes:])
	return min(len(body), idBytes+max(width, 0)+int(min(size, uint64(len(body)))))
}

// skipFilters returns the offset after the filters that begin at the offset from. It stops after
// the given number of filters or bytes, or at the end of the body.
func skipFilters(kind mqtt.Type, body []byte, from, filters, bytes int) int {
	at := from
	for ; filters > 0 && at-from < bytes && at < len(body); filters-- {
		if at+filterLengthBytes > len(body) {
			return len(body)
		}
		at += filterLengthBytes + int(binary.BigEndian.Uint16(body[at:]))
		if kind == mqtt.SUBSCRIBE {
			at++ // the subscription options
		}
	}
	return min(at, len(body))
}

// checkFilterCount returns an error for a packet that must not be handled even in steps. first is
// the offset of its first filter.
func (c *Connection) checkFilterCount(kind mqtt.Type, body []byte, first int) error {
	if first > maxStepProperties {
		return errStepProperties
	}
	held := c.client.sess.Limits().MaxSubscriptions
	if limit := max(held, minPacketFilters); held > 0 && skipFilters(kind, body, first, limit, math.MaxInt) < len(body) {
		return &mqtt.Error{Code: mqtt.QuotaExceeded, Reason: fmt.Sprintf("the packet has more than %d topic filters; see limits.max_subscriptions", limit)}
	}
	return nil
}

// collectCodes takes the reason codes of a packet or of one step. If the packet must now be
// answered, it returns all of its codes.
func (c *Connection) collectCodes(codes []mqtt.ReasonCode) (all []mqtt.ReasonCode, isComplete bool) {
	s := c.currentSteps()
	if s == nil {
		return codes, true
	}
	s.codes = append(s.codes, codes...)
	if !s.isLast {
		return codes, false
	}
	c.rare.steps = nil
	return s.codes, true
}

package queues

import (
	"bytes"

	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// A message stored in a queue has no retain flag. For a message captured from an ordinary topic,
// one of these user properties is appended to record the flag. A copy of a retained message has
// partition.SyncMarker instead.
var (
	markerRetained    = mqtt.UserProperties(nil).Append("retain", "1")
	markerNotRetained = mqtt.UserProperties(nil).Append("retain", "0")
)

// RetainMarker returns a marker that records the retain flag of a captured message, or nil if no
// marker is needed. The caller appends the marker to the message's encoded properties, and must not
// modify it. A message that is not retained normally needs no marker. It needs one only if the
// publisher's own properties end with bytes that could be mistaken for a marker.
func RetainMarker(props []byte, retain bool) []byte {
	switch {
	case retain:
		return markerRetained
	case bytes.HasSuffix(props, markerRetained), bytes.HasSuffix(props, markerNotRetained),
		bytes.HasSuffix(props, []byte(partition.SyncMarker)):
		return markerNotRetained
	}
	return nil
}

// CutRetainMarker returns the properties and the retain flag that m was published with. A message
// that was addressed to a queue is never retained.
func CutRetainMarker(m *partition.Message) (props []byte, retain bool) {
	if !m.Captured {
		return m.Props, false
	} else if m.IsSynced() {
		return m.Props[:len(m.Props)-len(partition.SyncMarker)], true
	}
	props, retain = bytes.CutSuffix(m.Props, markerRetained)
	if !retain {
		props = bytes.TrimSuffix(props, markerNotRetained)
	}
	return props, retain
}

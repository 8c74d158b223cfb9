package message

import "bytes"

// Reserved tells whether a topic, or a filter, is below what belongs to the server: what it tells
// about itself ($SYS), shared subscriptions, queues, the past, and what Mosquitto's tools send it,
// with passwords. Clients publish there only what the server has a meaning for. All other names
// with a $ are theirs: devices made for cloud services send to $aws/... and $iothub/...
func Reserved(topic []byte) bool {
	return len(topic) > 0 && topic[0] == '$' && ofServer(topic) // short enough to be inlined
}

func ofServer(topic []byte) bool {
	first, _, _ := bytes.Cut(topic, []byte{'/'})
	switch string(first) {
	case "$SYS", "$share", "$queue", "$stream", "$history", "$CONTROL":
		return true
	}
	return false
}

package mqtt

// Will is the will message in a CONNECT packet. The server publishes it if the connection closes
// without a normal DISCONNECT (3.1.2.5, 3.1.3.2). Decoded byte slices alias the body of the
// CONNECT.
//
//	| property length | properties: V5 |
//	| topic length | topic |
//	| payload length, two bytes | payload |
type Will struct {
	QoS        byte       // 0, 1 or 2
	Retain     bool       // publish the will as a retained message
	Properties Properties // MQTT 5.0 only (3.1.3.2)
	Topic      []byte     // a non-empty topic name
	Payload    []byte     // at most 65,535 bytes
}

func (w *Will) reset() {
	w.QoS = 0
	w.Retain = false
	w.Topic = nil
	w.Payload = nil
	w.Properties.Reset()
}

// consume decodes the will at the start of b and returns the remaining bytes. The topic must be a
// valid topic name [MQTT-3.1.3-11].
func (w *Will) consume(v Version, b []byte) (rest []byte, err error) {
	rest = b
	if v == V5 {
		if rest, err = w.Properties.consume(rest, willProperties); err != nil {
			return nil, err
		}
	}
	var ok bool
	w.Topic, rest, ok = consumeBinary(rest)
	if !ok {
		return nil, errTruncated
	}
	if len(w.Topic) == 0 {
		return nil, errTopicEmpty
	}
	if err := checkTopicName(w.Topic); err != nil {
		return nil, err
	}
	w.Payload, rest, ok = consumeBinary(rest)
	if !ok {
		return nil, errTruncated
	}
	return rest, nil
}

func (w *Will) size(v Version) int {
	size := 2 + len(w.Topic) + 2 + len(w.Payload)
	if v == V5 {
		propertySize := w.Properties.size(willProperties)
		size += varintSize(propertySize) + propertySize
	}
	return size
}

func (w *Will) append(dst []byte, v Version) []byte {
	if v == V5 {
		dst = w.Properties.append(dst, willProperties, w.Properties.size(willProperties))
	}
	return appendBytes(appendBytes(dst, w.Topic), w.Payload)
}

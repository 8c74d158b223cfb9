package mqtt

import "iter"

// UserProperties is a list of user properties in wire format. They are parsed only on access, so a
// server can forward them without decoding them. Values produced by Decode and
// [UserProperties.Append] are well-formed. The zero value is an empty list.
//
//	| 0x26 | key length, two bytes | key | value length, two bytes | value | 0x26 | ...
type UserProperties []byte

// Append adds a property to the end of the list and returns the extended list. It panics if key or
// value is longer than 65,535 bytes. Both must satisfy [ValidUTF8] [MQTT-1.5.7-1], which Append
// does not check. Appending to a decoded list copies it, so the packet body is never overwritten.
func (u UserProperties) Append(key, value string) UserProperties {
	u = append(u, byte(PropUser))
	u = append(appendLength(u, len(key)), key...)
	return append(appendLength(u, len(value)), value...)
}

// All returns an iterator over the keys and values, in order. Keys may repeat. The yielded slices
// alias the list.
func (u UserProperties) All() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for run := []byte(u); len(run) > 0; {
			key, rest, ok := consumeBinary(run[1:])
			if !ok {
				return
			}
			value, rest, ok := consumeBinary(rest)
			if !ok || !yield(key, value) {
				return
			}
			run = rest
		}
	}
}

// Get returns the value of the first property with the given key, and reports whether there is one.
// The value aliases the list. Get takes linear time.
func (u UserProperties) Get(key string) (value []byte, ok bool) {
	for k, v := range u.All() {
		if string(k) == key {
			return v, true
		}
	}
	return nil, false
}

// Len returns the number of properties. It takes linear time.
func (u UserProperties) Len() int {
	n := 0
	for range u.All() {
		n++
	}
	return n
}

package broker

import (
	"testing"
	"unsafe"
)

// The struct sizes matter because a node can have half a million idle clients.
func TestClientIsSmall(t *testing.T) {
	if n := unsafe.Sizeof(Client{}); n > 128 {
		t.Errorf("a client with its session takes %d bytes, more than 128", n)
	}
	if n := unsafe.Sizeof(durableClient{}); n > 416 {
		t.Errorf("a client with a durable session and a subscription takes %d bytes, more than 416", n)
	}
	if n := unsafe.Sizeof(rareClientFields{}); n > 144 {
		t.Errorf("the rare fields of a client take %d bytes, more than 144", n)
	}
	if n := unsafe.Sizeof(Connection{}); n > 48 {
		t.Errorf("a connection takes %d bytes, more than 48", n)
	}
}

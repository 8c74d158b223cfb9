package broker

import (
	"testing"
	"unsafe"
)

// Half a million idle clients are half a million of these.
func TestClientIsSmall(t *testing.T) {
	if n := unsafe.Sizeof(Client{}); n > 128 {
		t.Errorf("a client with its session takes %d bytes, more than 128", n)
	}
	if n := unsafe.Sizeof(Connection{}); n > 48 {
		t.Errorf("a connection takes %d bytes, more than 48", n)
	}
}

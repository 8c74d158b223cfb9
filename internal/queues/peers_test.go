package queues

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// Decoding arbitrary bytes from a peer as a delivery must not panic.
func FuzzDelivery(f *testing.F) {
	f.Add([]byte{1, 1, 1, 0, 1, 'a', 0, 'b'})
	f.Fuzz(func(_ *testing.T, body []byte) { readDelivery(&wire.Decoder{Rest: body}, new(partition.Delivery)) })
}

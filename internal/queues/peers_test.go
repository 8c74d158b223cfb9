package queues

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/wire"
)

// Whatever another node sends as a delivery can be read, or is passed over.
func FuzzDelivery(f *testing.F) {
	f.Add([]byte{1, 1, 1, 0, 1, 'a', 0, 'b'})
	f.Fuzz(func(_ *testing.T, body []byte) { readDelivery(&wire.Decoder{Rest: body}, new(partition.Delivery)) })
}

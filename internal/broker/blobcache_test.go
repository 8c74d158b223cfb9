package broker

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

func TestFullBlobCacheSharesNewMessages(t *testing.T) {
	const size = maxCachedBlobBytes / 4
	var cache blobCache
	payload := make([]byte, size)
	for i := range int64(6) {
		payload[size/2]++
		first, _ := cache.share(&message.Message{Payload: payload}, nil, i)
		second, _ := cache.share(&message.Message{Payload: payload}, nil, i)
		if first != second || first.Payload[size/2] != payload[size/2] {
			t.Fatalf("message %d is not shared, or is confused with another", i)
		}
	}
	if cache.bytes > maxCachedBlobBytes+size {
		t.Errorf("the cache holds %d bytes", cache.bytes)
	}
}

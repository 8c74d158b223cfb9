package connector

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
)

// Data messages that alternate between edge nodes must not cause costly certificates to be decoded
// again, even if those do not fit in the cache together.
func TestCostlyBirthsAreDecodedOnce(t *testing.T) {
	const metric = "\x12\x05\x0a\x01m\x10\x01" // the name m with the alias 1
	for _, test := range []struct{ nodes, metrics int }{{2, 240_000}, {40, 10_000}} {
		var index births.Index
		var cache birthCache
		offset, isDecoded := uint64(0), false
		born := func(node, metrics int) {
			offset++
			index.Add(fmt.Sprint("spBv1.0/g/NBIRTH/", node), bytes.Repeat([]byte(metric), metrics), offset, 0)
		}
		lookUp := func(topic births.Topic, offset uint64) ([]byte, uint64, bool) {
			payload, at, ok := index.Find(topic, offset)
			if isDecoded {
				payload = []byte(metric) // decoding it again changes the size
			}
			return payload, at, ok
		}
		find := func(node int) int {
			offset++
			topic, _ := births.ParseTopic(fmt.Sprint("spBv1.0/g/NDATA/", node))
			return cache.find(topic, offset, lookUp).Size()
		}
		for node := range test.nodes {
			born(node, test.metrics)
			find(node)
		}
		born(test.nodes, 3000)
		smaller := find(test.nodes)

		isDecoded = true
		total := 0
		for node := range test.nodes {
			size := find(node)
			if total += size; size != 0 && size < test.metrics {
				t.Fatalf("%+v: the certificate of node %d was decoded again", test, node)
			}
		}
		if total == 0 || total+smaller > maxCostlyBytes {
			t.Errorf("%+v: the cache holds %d bytes", test, total+smaller)
		}
		if smaller == 0 || find(test.nodes) != smaller {
			t.Errorf("%+v: larger certificates displaced a smaller one", test)
		}

		isDecoded = false
		for node := range test.nodes {
			born(node, 1)
		}
		if born(0, test.metrics); find(0) == 0 || len(cache.costly) != 2 {
			t.Errorf("%+v: replaced certificates still use the cache", test)
		}
	}
}

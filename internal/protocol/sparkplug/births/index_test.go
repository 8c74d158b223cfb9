package births

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/test/support/tier"
)

func TestParseTopic(t *testing.T) {
	for name, want := range map[string]string{
		"spBv1.0/g/DDATA/n/d": "spBv1.0/g/DBIRTH/n/d", "spBv1.0/g/NCMD/n": "spBv1.0/g/NBIRTH/n", "$tenants/a/spBv1.0/g/NDATA/n": "$tenants/a/spBv1.0/g/NBIRTH/n",
		"spBv1.0/STATE/host": "", "other/g/NDATA/n": "", "spBv1.0/g/NDATA/n/d": "", "spBv1.0/g/DDATA/n": "", "spBv1.0/g/DDATA/n/d/e": "", "spBv1.0/g/NDATA/": "",
	} {
		if got, ok := ParseTopic(name); ok != (want != "") || ok && (got.Birth().String() != want || got.String() != name) {
			t.Errorf("%s: %+v, %v, want the birth topic %q", name, got, ok, want)
		}
	}
}

// Find returns the preceding certificate or, after an eviction, none. A replica that is restored
// from a snapshot along the way has the same state.
func TestIndexAgreesWithHistory(t *testing.T) {
	for _, size := range []int{10, 300 << 10} {
		rng := tier.NewRand(t)
		var x, restored Index
		var topics []Topic
		var want []int // by offset: that of the certificate that applies, or -1
		current := map[Topic]int{}
		for offset := range 600 {
			topic := Topic{Group: "g", Type: "NBIRTH", Node: fmt.Sprint(rng.IntN(3))}
			if rng.IntN(4) > 0 {
				topic.Type, topic.Device = "DBIRTH", fmt.Sprint(rng.IntN(3))
			}
			switch n := rng.IntN(100); {
			case n == 0:
				clear(current)
				x.EndAll(uint64(offset))
				restored.EndAll(uint64(offset))
			case n < 3:
				d := wire.Decoder{Rest: restored.Append(nil)}
				restored = Index{}
				if restored.Decode(&d, uint64(offset)); !d.Done() {
					t.Fatalf("invalid snapshot at offset %d", offset)
				}
			case n < 40:
				for other := range current {
					if other.NodeBirth() == topic {
						delete(current, other)
					}
				}
				current[topic] = offset
				x.Add(topic.String(), make([]byte, size), uint64(offset), uint64(offset/4))
				restored.Add(topic.String(), make([]byte, size), uint64(offset), uint64(offset/4))
			}
			at, ok := current[topic]
			if !ok {
				at = -1
			}
			topics, want = append(topics, topic), append(want, at)
		}
		for offset, topic := range topics {
			if _, at, ok := x.Find(topic, uint64(offset)); ok && int(at) != want[offset] || !ok && want[offset] >= 0 && size == 10 {
				t.Fatalf("offset %d has the certificate at %d (%v), want %d", offset, at, ok, want[offset])
			}
		}
		if !bytes.Equal(x.Append(nil), restored.Append(nil)) {
			t.Error("the replicas differ")
		}
	}
}

// A flood of certificates stays within the limit, and evicts only those of its own source.
func TestFloodEvictsItsOwnCertificates(t *testing.T) {
	for _, flood := range []string{"spBv1.0/g/DBIRTH/loud/%d", "$tenants/loud/spBv1.0/g/NBIRTH/%d", "spBv1.0/g/NBIRTH/loud"} {
		var x Index
		quiet := Topic{Group: "g", Type: "NBIRTH", Node: "quiet"}
		x.Add(quiet.String(), make([]byte, 200<<10), 0, 0)
		payload := make([]byte, 100<<10)
		for i := range 600 {
			name := strings.Replace(flood, "%d", fmt.Sprint(i), 1)
			if x.Add(name, payload, uint64(i+1), 0); x.Bytes() > MaxBytes+trimInterval {
				t.Fatalf("%s: the index has %d bytes", flood, x.Bytes())
			}
		}
		if _, _, ok := x.Find(quiet, 1000); !ok || x.Bytes() < MaxBytes/2 {
			t.Errorf("%s: the other certificate is kept: %v; the index has %d bytes", flood, ok, x.Bytes())
		}
	}
}

package bench

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/klauspost/compress/zstd"
)

func TestReadingsAreJSONThatCompressesLikeTelemetry(t *testing.T) {
	for _, size := range []int{1, 20, 48, 1008, 3 << 20} {
		for _, r := range NewReadings(size) {
			if len(r) != size || !json.Valid(r) {
				t.Fatalf("a reading of %d bytes is %.100q", size, r)
			}
		}
	}
	all := bytes.Join(NewReadings(1008), nil)
	encoder, _ := zstd.NewWriter(nil) // only options can be invalid
	if packed := len(encoder.EncodeAll(all, nil)); packed < len(all)/10 {
		t.Errorf("%d bytes shrink to %d", len(all), packed)
	}
}

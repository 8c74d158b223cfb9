package sparkplug

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"strings"
)

// compressedUUID marks an envelope whose body is a compressed payload, and whose metric "algorithm"
// names the compression. This is a convention of Eclipse Tahu, not part of the specification.
const compressedUUID = "SPBV1.0_COMPRESSED"

// maxDecompressed limits the bytes that one Decoder decompresses.
const maxDecompressed = 16 << 20

var errTooLarge = errors.New("the Sparkplug B payload exceeds the limit of 16 MiB after decompression")

// decompress returns the payload in an envelope.
func (d *Decoder) decompress(envelope *Payload) (b []byte, err error) {
	algorithm := "DEFLATE"
	for _, m := range envelope.Metrics {
		if name, ok := m.Value.(string); ok && m.Name == "algorithm" {
			algorithm = strings.ToUpper(name)
		}
	}
	var r io.Reader
	switch body := bytes.NewReader(envelope.Body); algorithm {
	case "GZIP":
		r, err = gzip.NewReader(body)
	case "DEFLATE": // with the zlib framing of RFC 1950
		r, err = zlib.NewReader(body)
	default:
		return nil, fmt.Errorf("the Sparkplug B payload is compressed with %.40q; only GZIP and DEFLATE are supported", algorithm)
	}
	if err == nil {
		b, err = io.ReadAll(io.LimitReader(r, int64(maxDecompressed-d.decompressed+1)))
	}
	d.decompressed += len(b)
	if d.decompressed > maxDecompressed {
		return nil, errTooLarge
	} else if err != nil {
		return nil, fmt.Errorf("the Sparkplug B payload is not valid %s data: %w", algorithm, err)
	}
	return b, nil
}

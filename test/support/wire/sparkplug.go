package wire

import "encoding/binary"

// SparkplugMetric returns a Sparkplug B payload with one integer metric. Payloads can be
// concatenated. A metric with a name has the type Int32. A metric without a name has no type
// either, as in a data message. An alias of 0 is omitted.
func SparkplugMetric(name string, alias int, value int32) string {
	var m []byte
	if name != "" {
		m = append(append(AppendVarint([]byte{1<<3 | 2}, len(name)), name...), 4<<3, 3)
	}
	if alias != 0 {
		m = AppendVarint(append(m, 2<<3), alias)
	}
	m = binary.AppendUvarint(append(m, 10<<3), uint64(uint32(value)))
	return string(append(AppendVarint([]byte{2<<3 | 2}, len(m)), m...))
}

package message

import (
	"math"
	"net/url"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

func FuzzEscaping(f *testing.F) {
	for _, s := range []string{"plain", "a/+#%", "%09", "%\t", "%0\x00", "\x7f\u0085\ufdd0\U0001ffff", "\xff\xed\xa0\x80é\ufffd", strings.Repeat("é\t", 20_000), strings.Repeat("é", 40_000)} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		level := AppendTopicLevel(nil, s)
		if back, _ := url.PathUnescape(string(level)); back != s || !mqtt.ValidText(level) || strings.ContainsAny(string(level), "/+#") {
			t.Errorf("topic level of %.50q: %.50q", s, level)
		}
		for _, text := range [][]byte{[]byte(EscapeText(s)), TextProperty(s)} {
			if !mqtt.ValidText(text) || len(text) > math.MaxUint16 {
				t.Errorf("property for %.50q: %.50q", s, text)
			}
		}
		if back := UnescapeText(EscapeText(s)); back != s && 3*len(s) <= math.MaxUint16 {
			t.Errorf("%q is unescaped as %q", s, back)
		}
	})
}

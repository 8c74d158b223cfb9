package screen

import (
	"testing"
	"time"
)

func TestSpark(t *testing.T) {
	for want, values := range map[string][]float64{"": nil, "  ": {0, 0}, " ▁▄█": {0, 1, 4, 8}} {
		if got := Spark(values); got != want {
			t.Errorf("%v: %q, not %q", values, got, want)
		}
	}
}

func TestNumbers(t *testing.T) {
	for got, want := range map[string]string{
		Count(0): "0", Count(999): "999", Count(-999): "-999", Count(1000): "1,000", Count(-123456): "-123,456", Count(1234567): "1,234,567",
		Size(0): "0 B", Size(999): "999 B", Size(1500): "1.5 KB", Size(123e6): "123 MB", Size(5e15): "5000 TB",
		Span(59 * time.Second): "59 s", Span(time.Hour - time.Second): "59 min 59 s", Span(47 * time.Hour): "47 h 0 min", Span(50 * time.Hour): "2 days",
	} {
		if got != want {
			t.Errorf("%q, not %q", got, want)
		}
	}
}

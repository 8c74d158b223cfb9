package insight

import (
	"testing"
	"time"
)

func TestLoadAverage(t *testing.T) {
	var a LoadAverage
	a.Update(150, time.Minute)
	if want := [...]float64{150, 30, 10}; a.PerMinute != want {
		t.Errorf("after one minute: got %v, want %v", a.PerMinute, want)
	}
	a.Update(150, time.Hour)
	if want := [...]float64{0, 0, 0}; a.PerMinute != want {
		t.Errorf("after an idle hour: got %v, want %v", a.PerMinute, want)
	}
}

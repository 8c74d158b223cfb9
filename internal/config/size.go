package config

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// Size is a number of bytes, written as 512, 64KiB or 1MiB.
type Size int64

// Binary size units.
const (
	KiB Size = 1 << 10
	MiB Size = 1 << 20
	GiB Size = 1 << 30
	TiB Size = 1 << 40
)

var sizeUnits = []struct {
	name string
	unit Size
}{
	{"TiB", TiB}, {"GiB", GiB}, {"MiB", MiB}, {"KiB", KiB},
	{"TB", 1e12}, {"GB", 1e9}, {"MB", 1e6}, {"kB", 1e3}, {"KB", 1e3},
	{"B", 1},
}

// ParseSize parses a non-negative integer with an optional unit: B, the binary units KiB, MiB, GiB
// and TiB, or the decimal units kB, MB, GB and TB.
func ParseSize(s string) (Size, error) {
	number, unit := s, Size(1)
	for _, u := range sizeUnits {
		if rest, ok := strings.CutSuffix(s, u.name); ok {
			number, unit = strings.TrimSpace(rest), u.unit
			break
		}
	}
	n, err := parseInt(number)
	if err != nil || n < 0 || n > math.MaxInt64/int64(unit) {
		return 0, fmt.Errorf("%q is not a valid size; use an integer with an optional unit, such as 512, 64KiB or 1MiB", s)
	}
	return Size(n) * unit, nil
}

// String formats the size with the largest binary unit that divides it evenly.
func (s Size) String() string {
	if s == Auto {
		return autoText
	}
	for _, u := range sizeUnits[:4] {
		if s != 0 && s%u.unit == 0 {
			return strconv.FormatInt(int64(s/u.unit), 10) + u.name
		}
	}
	return strconv.FormatInt(int64(s), 10)
}

// Rounded formats the size for display, with a binary unit and one decimal, such as "1.5 MiB".
func (s Size) Rounded() string {
	const unit = 1 << 10
	if s < unit {
		return fmt.Sprintf("%d B", int64(s))
	}
	value, name := float64(s)/unit, "KiB"
	for _, next := range []string{"MiB", "GiB", "TiB"} {
		if value < unit {
			break
		}
		value, name = value/unit, next
	}
	return fmt.Sprintf("%.1f %s", value, name)
}

const day = 24 * time.Hour

// Week is the duration 7d.
const Week = 7 * day

// ParseDuration is like time.ParseDuration, but also accepts the unit d (24 hours) and rejects
// negative durations and a leading +.
func ParseDuration(s string) (time.Duration, error) {
	errInvalid := fmt.Errorf("%q is not a valid duration; use a number with a unit, such as 500ms, 10s, 5m, 12h or 7d", s)
	var days time.Duration
	rest := s
	if before, after, ok := strings.Cut(s, "d"); ok {
		n, err := parseInt(before)
		if err != nil || n < 0 || n > int64(math.MaxInt64/day) {
			return 0, errInvalid
		}
		days, rest = time.Duration(n)*day, after
		if rest == "" {
			return days, nil
		}
	}
	d, err := time.ParseDuration(rest)
	if err != nil || d < 0 || strings.HasPrefix(rest, "+") || days+d < 0 {
		return 0, errInvalid
	}
	return days + d, nil
}

// FormatDuration formats d for a configuration file. Unlike time.Duration.String, it omits trailing
// zero units ("1h", not "1h0m0s") and writes whole days as "7d".
func FormatDuration(d time.Duration) string {
	switch d {
	case 0:
		return "0"
	case Auto:
		return autoText
	}
	if d%day == 0 {
		return strconv.FormatInt(int64(d/day), 10) + "d"
	}
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// parseInt parses a decimal integer. Underscores may separate digits.
func parseInt(s string) (int64, error) {
	return strconv.ParseInt(strings.ReplaceAll(s, "_", ""), 10, 64)
}

package screen

import (
	"fmt"
	"strconv"
	"time"
)

// Count formats an integer with thousands separators.
func Count(n int) string {
	text := strconv.Itoa(n)
	for at := len(text) - 3; at > 0 && text[at-1] != '-'; at -= 3 {
		text = text[:at] + "," + text[at:]
	}
	return text
}

// Size formats a byte count with a decimal unit, such as "1.5 KB".
func Size(bytes float64) string {
	units := []string{"B", "KB", "MB", "GB", "TB"}
	at := 0
	for ; bytes >= 1000 && at < len(units)-1; at++ {
		bytes /= 1000
	}
	if at == 0 || bytes >= 100 {
		return fmt.Sprintf("%.0f %s", bytes, units[at])
	}
	return fmt.Sprintf("%.1f %s", bytes, units[at])
}

// Span formats a duration with at most two units, such as "3 h 20 min".
func Span(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%d s", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%d min %d s", d/time.Minute, d%time.Minute/time.Second)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h %d min", d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%d days", d/(24*time.Hour))
}

// Keys builds a line of keyboard hints. The arguments alternate between a key and its action.
func Keys(pairs ...string) (line []StyledText) {
	for i := 0; i < len(pairs); i += 2 {
		line = append(line, StyledText{pairs[i], Strong}, StyledText{" " + pairs[i+1] + "   ", Plain})
	}
	return line
}

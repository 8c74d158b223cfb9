package insight

import "time"

// LoadWindows are the periods of a LoadAverage, in minutes.
var LoadWindows = [...]int{1, 5, 15}

// LoadAverage holds the moving averages of a counter's rate, as in Mosquitto's $SYS/broker/load
// topics. The zero value is ready. It is not safe for concurrent use.
type LoadAverage struct {
	PerMinute [len(LoadWindows)]float64 // by index in LoadWindows
	total     uint64
}

// Update adds a reading of the counter, taken a positive interval after the previous one.
func (a *LoadAverage) Update(total uint64, interval time.Duration) {
	rate := (float64(total) - float64(a.total)) / interval.Minutes()
	a.total = total
	for i, minutes := range LoadWindows {
		weight := min(1, interval.Minutes()/float64(minutes))
		a.PerMinute[i] += (rate - a.PerMinute[i]) * weight
	}
}

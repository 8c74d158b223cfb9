package monitor

import (
	"fmt"
	"time"
)

// A holder raises its alarm at nearLimitRatio of a limit. It does so from earlyLimitRatio on if it
// will reach the limit within earlyLimitTime.
const (
	nearLimitRatio, earlyLimitRatio = 0.75, 0.5
	earlyLimitTime                  = 6 * time.Hour
)

// trendMillis is the least time that the growth of a holder is averaged over, once it has been
// watched for that long.
const trendMillis = 120_000

// holderUse describes how close a holder of messages is to the nearest of its limits.
type holderUse struct {
	Code, Subject string
	Used          float64 // the part of the limit that is in use
	// Left is the time until the limit is reached, for a limit that is a time. Otherwise it is 0,
	// and the growth of Used predicts it.
	Left time.Duration
	// Holder, Limit, Consequence and Advice are phrases for the alarm's text, such as "the queue",
	// "max_depth (1000)", "new messages are rejected" and "start a consumer". Holder is optional.
	Holder, Limit, Consequence, Advice string
}

type usePoint struct {
	used float64
	at   int64
}

// useTrend holds two earlier measurements of a holder.
type useTrend struct {
	older, newer usePoint
	seenAt       int64
}

// limitWatch predicts when holders reach their limits.
type limitWatch struct {
	now    int64 // of the running update
	trends map[[2]string]useTrend
	raised map[string]int // the alarms of the running update, by code
}

// begin starts an update, and forgets the holders that the previous one did not see.
func (w *limitWatch) begin(now int64) {
	for key, t := range w.trends {
		if t.seenAt != w.now {
			delete(w.trends, key)
		}
	}
	if w.trends == nil {
		w.trends = map[[2]string]useTrend{}
	}
	w.now, w.raised = now, map[string]int{}
}

// predict records the use of a holder, and returns the time until its limit. ok is false if the
// holder has not grown.
func (w *limitWatch) predict(h *holderUse) (left time.Duration, ok bool) {
	key, point := [2]string{h.Code, h.Subject}, usePoint{h.Used, w.now}
	t, isKnown := w.trends[key]
	if !isKnown || h.Used < t.older.used {
		t.older, t.newer = point, point
	} else if w.now-t.newer.at >= trendMillis {
		t.older, t.newer = t.newer, point
	}
	t.seenAt = w.now
	w.trends[key] = t
	if h.Left > 0 {
		return h.Left, true
	}
	growth := h.Used - t.older.used
	if growth <= 0 || w.now == t.older.at {
		return 0, false
	}
	const longest = 1000 * 24 * time.Hour
	millis := (1 - h.Used) / growth * float64(w.now-t.older.at)
	return time.Duration(min(millis*float64(time.Millisecond), float64(longest))), true
}

// watchLimit raises a critical alarm if a holder is near a limit. Call it in every update, also for
// a holder that is far from its limit, and for the fullest holders first.
func (a *alarms) watchLimit(h holderUse) {
	left, isGrowing := a.limits.predict(&h)
	if h.Used < nearLimitRatio && (h.Used < earlyLimitRatio || !isGrowing || left > earlyLimitTime) {
		return
	}
	if a.limits.raised[h.Code]++; a.limits.raised[h.Code] > maxClientsPerCode {
		return
	}
	var state string
	switch percent := int(100 * h.Used); {
	case h.Used >= 1:
		state = fmt.Sprintf("has reached %s, so", h.Limit)
	case isGrowing:
		state = fmt.Sprintf("is at %d%% of %s, and reaches it in about %s. Then", percent, h.Limit, formatTimeLeft(left))
	default:
		state = fmt.Sprintf("is at %d%% of %s, and is not growing now. At the limit,", percent, h.Limit)
	}
	if h.Holder == "" {
		h.Holder = "it"
	}
	a.add(h.Code, "critical", h.Subject, "%s %s %s; %s", h.Holder, state, h.Consequence, h.Advice)
}

// formatTimeLeft rounds d to the largest unit of which it has at least two.
func formatTimeLeft(d time.Duration) string {
	for _, u := range []struct {
		unit time.Duration
		name string
	}{{24 * time.Hour, "days"}, {time.Hour, "hours"}, {time.Minute, "minutes"}, {time.Second, "seconds"}} {
		if d >= 2*u.unit {
			return fmt.Sprintf("%d %s", d.Round(u.unit)/u.unit, u.name)
		}
	}
	return "a second"
}

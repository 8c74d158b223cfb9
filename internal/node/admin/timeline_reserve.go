package admin

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// Replacing the timeline's file needs free disk space. Without any, the newest events overwrite a
// file that was allocated earlier. The next start would otherwise take a stop for a crash.

// timelineReserveSize is the size of datadir.TimelineReserveFile. It holds a JSON array of events
// and trailing spaces.
const timelineReserveSize = 16 << 10

func padReserve(text string) string {
	return text + strings.Repeat(" ", timelineReserveSize-len(text))
}

// renewReserve allocates an empty reserve, once. Call it only after the events of the previous
// reserve have been saved.
func (t *Timeline) renewReserve() {
	t.hasReserve = t.hasReserve || t.o.Dir.Write(datadir.TimelineReserveFile, padReserve("[]")) == nil
}

// saveInReserve stores as many of the newest events as fit.
func (t *Timeline) saveInReserve(events []savedEvent) {
	text, _ := json.Marshal(events) // cannot fail: only strings and integers
	for len(text) > timelineReserveSize {
		events = events[(len(events)+1)/2:]
		text, _ = json.Marshal(events)
	}
	// The caller has logged the failed save, and there is no other place for the events.
	_ = t.o.Dir.Overwrite(datadir.TimelineReserveFile, padReserve(string(text)))
}

// appendReserved appends the events that only the reserve has to the saved ones.
func (t *Timeline) appendReserved(saved []savedEvent) []savedEvent {
	var reserved []savedEvent
	if t.o.Dir.ReadJSON(datadir.TimelineReserveFile, &reserved) != nil {
		return saved // a crash has interrupted the write
	}
	return append(saved, slices.DeleteFunc(reserved, func(e savedEvent) bool {
		if len(saved) == 0 {
			return false
		}
		isSame := func(s savedEvent) bool { return s.Time == e.Time && s.Subject == e.Subject && s.Text == e.Text }
		return e.Time < saved[len(saved)-1].Time || slices.ContainsFunc(saved, isSame)
	})...)
}

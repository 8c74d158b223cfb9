package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// RunReport holds the events and invariant violations of a run.
type RunReport struct {
	began      time.Time
	lines      []reportLine
	Violations []Violation
	Took       time.Duration
}

type reportLine struct {
	at     time.Time
	client string // name of the client; "" if the event concerns all clients
	text   string
}

// Violation describes a violated invariant.
type Violation struct {
	Rule    string
	Text    string
	clients []string
}

func (r *RunReport) add(who, text string) {
	r.lines = append(r.lines, reportLine{time.Now(), who, text})
}

func (r *RunReport) addViolation(rule, who, text string) {
	r.Violations = append(r.Violations, Violation{rule, text, strings.Fields(who)})
}

// Violates reports whether the run violated the named invariant.
func (r *RunReport) Violates(rule string) bool {
	for _, w := range r.Violations {
		if w.Rule == rule {
			return true
		}
	}
	return false
}

// Rules returns the names of the violated invariants, without duplicates.
func (r *RunReport) Rules() []string {
	all := []string{}
	for _, w := range r.Violations {
		if !slices.Contains(all, w.Rule) {
			all = append(all, w.Rule)
		}
	}
	return all
}

// String lists the events of the clients involved in the first violation, followed by all
// violations.
func (r *RunReport) String() string {
	var b strings.Builder
	if len(r.Violations) == 0 {
		return "no invariant was violated"
	}
	w := r.Violations[0]
	concerned := map[string]bool{"": true}
	for _, who := range w.clients {
		concerned[who] = true
	}
	for _, l := range r.lines {
		if concerned[l.client] {
			fmt.Fprintf(&b, "%8.3f s  %s\n", l.at.Sub(r.began).Seconds(), l.text)
		}
	}
	for _, w := range r.Violations {
		fmt.Fprintf(&b, "VIOLATION (%s): %s\n", w.Rule, w.Text)
	}
	return b.String()
}

// formatTime formats a time as seconds since the start of the run.
func (r *RunReport) formatTime(t time.Time) string {
	return fmt.Sprintf("%.3f s", t.Sub(r.began).Seconds())
}

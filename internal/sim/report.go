package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// RunReport is what happened in a run, and what was wrong with it.
type RunReport struct {
	began  time.Time
	lines  []reportLine
	Wrongs []Violation
	Took   time.Duration
}

type reportLine struct {
	at   time.Time
	who  string // "": it concerns everybody
	text string
}

// Violation is a promise that the broker did not keep.
type Violation struct {
	Rule string
	Text string
	who  []string
}

func (s *RunReport) add(who, text string) {
	s.lines = append(s.lines, reportLine{time.Now(), who, text})
}

func (s *RunReport) wrong(rule, who, text string) {
	s.Wrongs = append(s.Wrongs, Violation{rule, text, strings.Fields(who)})
}

// Broke tells whether a rule was broken.
func (s *RunReport) Broke(rule string) bool {
	for _, w := range s.Wrongs {
		if w.Rule == rule {
			return true
		}
	}
	return false
}

// Rules are those that were broken, each once.
func (s *RunReport) Rules() []string {
	all := []string{}
	for _, w := range s.Wrongs {
		if !slices.Contains(all, w.Rule) {
			all = append(all, w.Rule)
		}
	}
	return all
}

// String tells what happened to those who have to do with the first wrong, and the wrong itself.
func (s *RunReport) String() string {
	var b strings.Builder
	if len(s.Wrongs) == 0 {
		return "all promises were kept"
	}
	w := s.Wrongs[0]
	concerned := map[string]bool{"": true}
	for _, who := range w.who {
		concerned[who] = true
	}
	for _, l := range s.lines {
		if concerned[l.who] {
			fmt.Fprintf(&b, "%8.3f s  %s\n", l.at.Sub(s.began).Seconds(), l.text)
		}
	}
	for _, w := range s.Wrongs {
		fmt.Fprintf(&b, "WRONG (%s): %s\n", w.Rule, w.Text)
	}
	return b.String()
}

package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Fault is something that goes wrong, and is right again after a while.
type Fault struct {
	Kind     faultKind
	At, For  time.Duration
	From, To int // nodes; links of all kinds but oneWay count both ways
	By       time.Duration
}

type faultKind byte

const (
	cutLink faultKind = iota
	oneWay
	cutNode
	flapping
	lossy
	slow
	smallOnly // packets of more than a few hundred bytes are lost
	kill
	restart
	killAll
	rolling
	slowDisk
	badDisk
	setDate
	move
	kinds // how many of them fault chooses from

	twoBack // all lose power, and one stays away until the others serve
)

// fault makes one up.
func fault(r *rand.Rand, p *Plan) Fault {
	f := Fault{Kind: faultKind(r.IntN(int(kinds))), At: 2*time.Second + time.Duration(r.Int64N(int64(p.Length))), From: r.IntN(p.Nodes)}
	f.To = (f.From + 1 + r.IntN(p.Nodes-1)) % p.Nodes
	f.For = []time.Duration{50, 300, 1000, 4000, 12000, 40000}[r.IntN(6)] * time.Duration(500+r.IntN(1000)) * time.Microsecond
	f.By = time.Duration(1+r.IntN(500)) * time.Millisecond
	if f.Kind == setDate {
		f.By = time.Duration(r.IntN(48)-24) * time.Hour
	}
	return f
}

// faultOf makes one up that is of one of some kinds, and not setDate.
func faultOf(r *rand.Rand, p *Plan, among ...faultKind) Fault {
	f := fault(r, p)
	f.Kind = among[r.IntN(len(among))]
	f.By = time.Duration(1+r.IntN(500)) * time.Millisecond
	return f
}

// String says what happens.
func (f Fault) String() string {
	from, to, long := nameOf(f.From), nameOf(f.To), f.For.Round(time.Millisecond)
	switch f.Kind {
	case cutLink:
		return fmt.Sprintf("%s and %s do not reach each other for %v", from, to, long)
	case oneWay:
		return fmt.Sprintf("nothing from %s reaches %s for %v", from, to, long)
	case cutNode:
		return fmt.Sprintf("%s reaches no other node for %v", from, long)
	case flapping:
		return fmt.Sprintf("the link between %s and %s comes and goes every %v for %v", from, to, f.By, long)
	case lossy:
		return fmt.Sprintf("a third of what %s and %s send each other is lost for %v", from, to, long)
	case slow:
		return fmt.Sprintf("what %s and %s send each other takes %v for %v", from, to, f.By, long)
	case smallOnly:
		return fmt.Sprintf("%s and %s get only short packets from each other for %v", from, to, long)
	case kill:
		return fmt.Sprintf("%s loses power for %v", from, long)
	case restart:
		return fmt.Sprintf("%s is stopped, and started %v later", from, long)
	case killAll:
		return fmt.Sprintf("all nodes lose power for %v", long)
	case twoBack:
		return fmt.Sprintf("all nodes lose power for %v, and %s until the others serve", long, from)
	case rolling:
		return fmt.Sprintf("all nodes are restarted, one after the other, each %v after the one before serves", f.By)
	case slowDisk:
		return fmt.Sprintf("each change of %s's disk takes %v for %v", from, f.By/50, long)
	case badDisk:
		return fmt.Sprintf("%s's disk fails once", from)
	case setDate:
		return fmt.Sprintf("%s's date is set by %v", from, f.By)
	case move:
		return fmt.Sprintf("%s is stopped, and comes back %v later with another address", from, long)
	}
	return "?"
}

// ends tells whether nodes end by it.
func (f *Fault) ends() bool {
	return slices.Contains([]faultKind{kill, restart, killAll, twoBack, rolling, badDisk, move}, f.Kind)
}

func nameOf(node int) string { return fmt.Sprint("n", node+1) }

// bend changes how a way is while the fault lasts.
func (f *Fault) bend(from, to int, s *pathState) {
	there, back := from == f.From && to == f.To, from == f.To && to == f.From
	switch {
	case f.Kind == cutNode:
		s.cut = s.cut || from == f.From || to == f.From
	case f.Kind == oneWay:
		s.cut = s.cut || there
	case !there && !back:
	case f.Kind == cutLink, f.Kind == flapping:
		s.cut = true
	case f.Kind == lossy:
		s.loss = max(s.loss, 0.3)
	case f.Kind == slow:
		s.delay += f.By
	case f.Kind == smallOnly:
		s.largest = 300
	}
}

// happen has a fault begin and end.
func (w *World) happen(f *Fault) {
	w.rest(f.At)
	defer w.trouble(f)()
	switch m := w.nodes[f.From]; f.Kind {
	case flapping:
		for end := time.Now().Add(f.For); time.Now().Before(end); {
			w.weather(f, true)
			w.rest(f.By)
			w.weather(f, false)
			w.rest(f.By)
		}
	case kill:
		w.again(m, f.For, (*Machine).Kill)
	case restart:
		w.again(m, f.For, w.stop)
	case move:
		w.again(m, f.For, func(m *Machine) {
			w.stop(m)
			m.move()
		})
	case killAll:
		w.each(func(m *Machine) { w.again(m, f.For, (*Machine).Kill) })
	case twoBack:
		w.withoutOne(m, f.For)
	case rolling:
		for _, m := range w.nodes {
			w.again(m, 0, w.stop)
			w.rest(f.By)
		}
	case slowDisk:
		m.disk(f.By / 50)
		w.rest(f.For)
		m.disk(0)
	case badDisk:
		m.spoil()
	case setDate:
		m.setDate(f.By)
	default:
		w.weather(f, true)
		w.rest(f.For)
		w.weather(f, false)
	}
}

// withoutOne has all nodes lose power, and starts one of them only when the others have started.
func (w *World) withoutOne(last *Machine, pause time.Duration) {
	var others sync.WaitGroup
	for _, m := range w.nodes {
		if m != last {
			others.Go(func() { w.again(m, pause, (*Machine).Kill) })
		}
	}
	w.again(last, 0, func(m *Machine) {
		m.Kill()
		others.Wait()
	})
	others.Wait() // somebody else may have been starting last
}

// weather has a fault of links begin or end.
func (w *World) weather(f *Fault, begins bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if begins {
		w.active[f] = true
	} else {
		delete(w.active, f)
	}
	for i, a := range w.nodes {
		for j, b := range w.nodes {
			if i == j {
				continue
			}
			s := pathState{delay: usualDelay}
			for f := range w.active {
				f.bend(i, j, &s)
			}
			w.net.set(a.host(), b.host(), s)
		}
	}
}

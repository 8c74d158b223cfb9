package bench

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"
)

// WriteTable writes r to w as human-readable text.
func WriteTable(w io.Writer, r *Result) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s\n", r.Scenario.Name, r.Scenario.About)
	fmt.Fprintf(&b, "%s over %s, MQTT %s", r.title(), r.Target.Transport, r.Target.Version)
	fmt.Fprintf(&b, ", %d worker%s, %.1f s, load average at start %s\n", r.Workers, plural(r.Workers), r.Seconds, r.Machine.Load)
	if s := r.Setup; s.Established+s.Failed > 0 {
		fmt.Fprintf(&b, "\nsetup  %d connections established, %d failed\n", s.Established, s.Failed)
		writeLatencies(&b, NamedLatencySummary{"connect", s.ConnectTime})
	}
	for i := range r.Stages {
		r.Stages[i].write(&b)
	}
	if r.Check.Expected > 0 || !r.Check.Clean() {
		c := r.Check
		fmt.Fprintf(&b, "\ncheck  %d expected, %d received, %d lost, %d duplicates, %d out of order, %d corrupt\n",
			c.Expected, c.Received, c.Lost, c.Duplicates, c.Reordered, c.Corrupt)
	}
	switch {
	case len(r.Problems) == 0:
		b.WriteString("\nno problems\n")
	case len(r.Problems) == 1 && r.interrupted():
		fmt.Fprintf(&b, "\n%s; no other problems\n", r.Problems[0])
	default:
		b.WriteString("\nPROBLEMS: the results above are unreliable because of these failures:\n")
		for _, p := range r.Problems {
			fmt.Fprintf(&b, "  %s\n", p)
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// interrupted reports whether the user interrupted the run.
func (r *Result) interrupted() bool {
	return len(r.Problems) > 0 && strings.HasPrefix(r.Problems[0], interruptedIn)
}

// title returns the broker's label and address for display.
func (r *Result) title() string {
	if r.Label != "" {
		return r.Label + " at " + r.Target.Host
	}
	return r.Target.Host
}

func plural(n int) string {
	if n == 1 {
		return ""
	}
	return "s"
}

func (s *StageResult) write(b *strings.Builder) {
	fmt.Fprintf(b, "\n%s  %s %s in %.2f s, %s/s", s.Name, si(float64(s.Units)), s.Unit, s.Seconds, si(s.Rate()))
	if s.Counts.Received+s.Counts.Sent > 0 && s.Seconds > 0 {
		fmt.Fprintf(b, ", %.1f MB/s in, %.1f MB/s out", float64(s.Counts.BytesIn)/s.Seconds/1e6, float64(s.Counts.BytesOut)/s.Seconds/1e6)
	}
	if s.Interrupted {
		b.WriteString(", INTERRUPTED")
	}
	b.WriteByte('\n')
	if c := s.Counts; c.Sent > 0 {
		fmt.Fprintf(b, "  published   %d", c.Sent)
		if c.Acked > 0 {
			fmt.Fprintf(b, ", acknowledged %d, rejected %d", c.Acked, c.Refused)
		}
		b.WriteByte('\n')
	}
	b.WriteString("  connections ")
	if s.Counts.Opened+s.Counts.Failed > 0 {
		fmt.Fprintf(b, "%d established, %d failed, ", s.Counts.Opened, s.Counts.Failed)
	}
	fmt.Fprintf(b, "%d open, %d lost\n", s.Connected, s.Counts.Dropped)
	if s.Event == EventStorm {
		s.writeConnectedOverTime(b)
	}
	writeLatencies(b, s.Summaries()...)
	if s.BrokerCPU > 0 {
		fmt.Fprintf(b, "  broker      %s CPU-s per million %s, %.2f cores, RSS %s (%+.1f MB)", si(s.BrokerPerM), s.Unit, s.BrokerCPU/s.Seconds,
			mega(s.RSSAfter), float64(s.RSSAfter-s.RSSBefore)/1e6)
		if s.RSSPerConnection != 0 {
			fmt.Fprintf(b, ", %d B per connection", s.RSSPerConnection)
		}
		if s.BrokerWritten > 0 {
			fmt.Fprintf(b, ", disk %s written", mega(s.BrokerWritten))
		}
		b.WriteByte('\n')
	}
	fmt.Fprintf(b, "  tool        %s CPU-s per million %s, %.2f cores, %s of memory", si(s.ToolPerM), s.Unit, s.ToolCPU/max(s.Seconds, 1e-9), mega(s.ToolMemory))
	if s.Connected >= manyClients {
		fmt.Fprintf(b, ", %d B per client", s.ToolMemory/int64(s.Connected))
	}
	b.WriteByte('\n')
}

// writeConnectedOverTime writes the number of connected devices at up to eight points in time.
func (s *StageResult) writeConnectedOverTime(b *strings.Builder) {
	var points []string
	connected, step := 0.0, (len(s.Series)+7)/8
	for i, p := range s.Series {
		connected += p.Opened * p.Seconds
		if (len(s.Series)-1-i)%step == 0 {
			points = append(points, fmt.Sprintf("%.0f after %.0f s", connected, p.At+p.Seconds/2))
		}
	}
	fmt.Fprintf(b, "  connected   %s\n", strings.Join(points, ", "))
}

// manyClients is the minimum number of clients for which the load generator's memory per client is
// shown.
const manyClients = 10_000

func writeLatencies(b *strings.Builder, all ...NamedLatencySummary) {
	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', tabwriter.AlignRight)
	head := true
	for _, l := range all {
		if l.Count == 0 {
			continue
		}
		if head {
			fmt.Fprintln(t, "  latency   \tmin\tmean\tp50\tp95\tp99\tp99.9\tmax\t")
			head = false
		}
		fmt.Fprintf(t, "  %-10s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t\n", l.Name, ms(l.Min), ms(int64(l.Mean)), ms(l.P50), ms(l.P95), ms(l.P99), ms(l.P999), ms(l.Max))
	}
	_ = t.Flush() // writing to a strings.Builder cannot fail
}

// NamedLatencySummary is a latency summary with its display name.
type NamedLatencySummary struct {
	Name string
	LatencySummary
}

// Summaries returns the latencies that were measured.
func (s *StageResult) Summaries() []NamedLatencySummary {
	var all []NamedLatencySummary
	delivery := "delivery"
	if s.Event != "" {
		delivery = "bystander"
	}
	for _, l := range []NamedLatencySummary{
		{delivery, s.Latency}, {"publish", s.AckLatency}, {"connect", s.ConnectTime}, {"ping", s.PingLatency},
	} {
		if l.Count > 0 {
			all = append(all, l)
		}
	}
	return all
}

// ms formats a duration in nanoseconds as milliseconds with three significant digits, or as
// microseconds if it is below 1 ms.
func ms(ns int64) string {
	v := float64(ns) / 1e6
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f ms", v)
	case v >= 10:
		return fmt.Sprintf("%.1f ms", v)
	case v >= 1:
		return fmt.Sprintf("%.2f ms", v)
	}
	return fmt.Sprintf("%.0f us", v*1000)
}

func mega(bytes int64) string { return fmt.Sprintf("%.1f MB", float64(bytes)/1e6) }

// si formats a number with three significant digits and a K, M or G suffix.
func si(v float64) string {
	unit := ""
	for _, u := range []string{"K", "M", "G"} {
		if v < 1000 {
			break
		}
		v, unit = v/1000, u
	}
	switch {
	case v >= 100 || v == float64(int64(v)) && unit == "":
		return fmt.Sprintf("%.0f%s", v, unit)
	case v >= 10:
		return fmt.Sprintf("%.1f%s", v, unit)
	}
	return fmt.Sprintf("%.2f%s", v, unit)
}

// Line formats the progress as one line of text.
func (p Progress) Line() string {
	s := fmt.Sprintf("%s %3.0f%%  %6s", p.Stage, p.Done*100, p.Elapsed.Round(time.Second))
	if p.Left > 0 {
		s += fmt.Sprintf(" (%s left)", p.Left.Round(time.Second))
	}
	s += fmt.Sprintf("  %d connected", p.Connected)
	q := p.Point
	for _, x := range []struct {
		v    float64
		what string
	}{{q.Opened, "opened/s"}, {q.Sent, "sent/s"}, {q.Acked, "acked/s"}, {q.Received, "received/s"}} {
		if x.v > 0 {
			s += fmt.Sprintf("  %s %s", si(x.v), x.what)
		}
	}
	if q.P99 > 0 {
		s += fmt.Sprintf("  p50 %s p99 %s max %s", ms(q.P50), ms(q.P99), ms(q.Max))
	}
	if q.RSS > 0 {
		s += fmt.Sprintf("  broker %.2f cores %s", q.Cores, mega(q.RSS))
	}
	if n := p.errorCount(); n > 0 {
		s += fmt.Sprintf("  %d errors", n)
	}
	return s
}

func (p Progress) errorCount() uint64 {
	var n uint64
	for _, c := range p.Errors {
		n += c
	}
	return n
}

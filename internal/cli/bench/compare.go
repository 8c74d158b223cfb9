package bench

import (
	"fmt"
	"io"
	"math"
	"slices"
	"text/tabwriter"
)

// comparedMetric is a per-stage metric by which two sets of results are compared.
type comparedMetric struct {
	name   string
	higher bool // higher values are better
	value  func(*StageResult) float64
	show   func(float64) string
}

func nanos(v float64) string { return ms(int64(v)) }

var comparedMetrics = []comparedMetric{
	{"rate per s", true, func(s *StageResult) float64 { return s.Rate() }, si},
	{"broker CPU-s/M", false, func(s *StageResult) float64 { return s.BrokerPerM }, si},
	{"delivery p50", false, func(s *StageResult) float64 { return float64(s.Latency.P50) }, nanos},
	{"delivery p99", false, func(s *StageResult) float64 { return float64(s.Latency.P99) }, nanos},
	{"delivery p99.9", false, func(s *StageResult) float64 { return float64(s.Latency.P999) }, nanos},
	{"publish p50", false, func(s *StageResult) float64 { return float64(s.AckLatency.P50) }, nanos},
	{"publish p99", false, func(s *StageResult) float64 { return float64(s.AckLatency.P99) }, nanos},
	{"connect p50", false, func(s *StageResult) float64 { return float64(s.ConnectTime.P50) }, nanos},
	{"connect p99", false, func(s *StageResult) float64 { return float64(s.ConnectTime.P99) }, nanos},
	{"RSS", false, func(s *StageResult) float64 { return float64(s.RSSAfter) }, func(v float64) string { return mega(int64(v)) }},
}

// Comparison compares one metric of one stage between two sets of results, A and B.
type Comparison struct {
	Scenario string  `json:"scenario"`
	Stage    string  `json:"stage"`
	Quantity string  `json:"quantity"`
	A        float64 `json:"a"` // A and B are the medians of each set
	B        float64 `json:"b"`
	Rounds   [2]int  `json:"rounds"`
	// Ratio is the median of B divided by the median of A. Low and High are the smallest and
	// largest ratio between any round of B and any round of A.
	Ratio, Low, High float64
	// P is the p-value of the exact two-sided Mann-Whitney U test: the probability of a difference
	// at least this large if the sets do not really differ.
	P float64 `json:"p"`
	// Verdict is "better" or "worse" if B differs significantly from A, "same" if it does not, and
	// "unknown" if there are too few rounds to reach significance.
	Verdict string `json:"verdict"`
	show    func(float64) string
}

// significance is the p-value below which a difference is statistically significant.
const significance = 0.05

// Compare compares the stages and metrics that appear in both sets of results. Results with
// problems are excluded and counted in skipped.
func Compare(a, b []*Result) (all []Comparison, skipped int) {
	a, skippedA := withoutProblems(a)
	b, skippedB := withoutProblems(b)
	for _, key := range stagesOf(a) {
		for _, q := range comparedMetrics {
			x, y := values(a, key, q), values(b, key, q)
			if len(x) == 0 || len(y) == 0 {
				continue
			}
			all = append(all, compareOne(key, q, x, y))
		}
	}
	return all, skippedA + skippedB
}

func withoutProblems(all []*Result) (good []*Result, skipped int) {
	for _, r := range all {
		if len(r.Problems) == 0 {
			good = append(good, r)
		}
	}
	return good, len(all) - len(good)
}

// stagesOf returns the distinct (scenario name, stage name) pairs in order of appearance.
func stagesOf(all []*Result) [][2]string {
	var keys [][2]string
	for _, r := range all {
		for _, s := range r.Stages {
			if k := [2]string{r.Scenario.Name, s.Name}; !slices.Contains(keys, k) {
				keys = append(keys, k)
			}
		}
	}
	return keys
}

// values returns the values of metric q for one stage, one per round. Zero values, which mean "not
// measured", are omitted.
func values(all []*Result, key [2]string, q comparedMetric) []float64 {
	var v []float64
	for _, r := range all {
		for i := range r.Stages {
			if r.Scenario.Name == key[0] && r.Stages[i].Name == key[1] {
				if x := q.value(&r.Stages[i]); x > 0 {
					v = append(v, x)
				}
			}
		}
	}
	return v
}

func compareOne(key [2]string, q comparedMetric, x, y []float64) Comparison {
	slices.Sort(x)
	slices.Sort(y)
	c := Comparison{
		Scenario: key[0], Stage: key[1], Quantity: q.name, A: Median(x), B: Median(y), Rounds: [2]int{len(x), len(y)},
		Low: y[0] / x[len(x)-1], High: y[len(y)-1] / x[0], P: mannWhitney(x, y), show: q.show,
	}
	c.Ratio = c.B / c.A
	switch least := 2 / choose(len(x)+len(y), len(x)); {
	case least > significance:
		c.Verdict = "unknown"
	case c.P >= significance:
		c.Verdict = "same"
	case (c.Ratio > 1) == q.higher:
		c.Verdict = "better"
	default:
		c.Verdict = "worse"
	}
	return c
}

// Median returns the median of v, or NaN if v is empty. The slice need not be sorted and is not
// modified.
func Median(v []float64) float64 {
	n := len(v)
	if n == 0 {
		return math.NaN()
	}
	v = slices.Sorted(slices.Values(v))
	return (v[(n-1)/2] + v[n/2]) / 2
}

func choose(n, k int) float64 {
	r := 1.0
	for i := range k {
		r = r * float64(n-i) / float64(i+1)
	}
	return r
}

// mannWhitney returns the exact two-sided p-value of the rank-sum test of two samples. A pair of
// equal values adds 0.5 to the U statistic, which makes the test slightly conservative.
func mannWhitney(x, y []float64) float64 {
	u := 0.0
	for _, a := range x {
		for _, b := range y {
			switch {
			case a < b:
				u++
			case a == b:
				u += 0.5
			}
		}
	}
	n, m := len(x), len(y)
	u = min(u, float64(n*m)-u)
	counts := rankCounts(n, m)
	below := 0.0
	for i := 0; float64(i) <= math.Ceil(u); i++ {
		below += counts[i]
	}
	return min(1, 2*below/choose(n+m, n))
}

// rankCounts returns, for each value of the U statistic, the number of orderings of two samples of
// sizes n and m that produce it.
func rankCounts(n, m int) []float64 {
	// The number of orderings with U = u is the number of ways to write u as a sum of at most n
	// parts, each at most m. That number is the coefficient of q^u in the Gaussian binomial, which
	// is a polynomial in q. The slice c holds the coefficients. Starting from the polynomial 1,
	// multiply by (1 - q^(m+i)) and divide by (1 - q^i), for each i from 1 to n.
	c := make([]float64, n*m+1)
	c[0] = 1
	for i := 1; i <= n; i++ {
		for u := len(c) - 1; u >= m+i; u-- {
			c[u] -= c[u-m-i]
		}
		for u := i; u < len(c); u++ {
			c[u] += c[u-i]
		}
	}
	return c
}

// WriteComparison writes the comparisons to w as a text table.
func WriteComparison(w io.Writer, nameA, nameB string, all []Comparison, skipped int) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "scenario\tstage\tmetric\t%s\t%s\tratio\t(ratio range)\tp-value\tverdict for %s\n", nameA, nameB, nameB)
	for _, c := range all {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%.3f\t(%.3f to %.3f)\t%.3f\t%s\n", c.Scenario, c.Stage, c.Quantity, c.show(c.A), c.show(c.B),
			c.Ratio, c.Low, c.High, c.P, c.Verdict)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if skipped > 0 {
		fmt.Fprintf(w, "%d results were excluded because their benchmark runs reported problems\n", skipped)
	}
	for _, c := range all {
		if c.Verdict == "unknown" {
			_, err := fmt.Fprintln(w, "verdict 'unknown' means too few rounds to detect a difference; alternate between the two benchmarks for at least four rounds each")
			return err
		}
	}
	return nil
}

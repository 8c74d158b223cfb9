package transform

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
)

// withStoppedClock keeps a slow machine from reaching the time limit before the work limit.
func withStoppedClock(t *testing.T, run func() string) (result string) {
	synctest.Test(t, func(*testing.T) { result = run() })
	return result
}

func TestLimitsApplyBeforeAllocation(t *testing.T) {
	times := func(argument string, n int) string { return argument + strings.Repeat(","+argument, n-1) }
	numbers := "[" + times("1", 30_000) + "]"
	for _, expression := range []string{
		"let a = 1..400000; concat(" + times("a", 20) + ")",
		"let a = 1..400000; concat(" + times("true ? a : a", 20) + ")",
		"map([1..200000], concat(" + times("#", 40) + "))",
		"concat(" + times("payload", 300) + ")",
		"concat(" + times("bytes", 200) + ")",
		"median([" + times("bytes", 200) + "])",
		"split(" + strings.Repeat("toHex(", 6) + "text" + strings.Repeat(")", 6) + `, "")`,
		"splitAfter(" + strings.Repeat("toHex(", 6) + "text" + strings.Repeat(")", 6) + `, "")`,
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		got := withStoppedClock(t, func() string { return evaluateColumn(expression, numbers) })
		runtime.ReadMemStats(&after)
		if mib := (after.TotalAlloc - before.TotalAlloc) >> 20; mib > 40 || !strings.Contains(got, "limit of one million") {
			t.Errorf("%.50s: allocated %d MiB, and got %.80s", expression, mib, got)
		}
	}
}

// Work that grows with both the number of rows and the payload reaches the work limit, which is the
// same on every machine. Work that is constant for each row does not.
func TestWorkForEachRowIsCounted(t *testing.T) {
	payload := `{"a":[` + strings.Repeat("1,", 4999) + `1],"o":{"a":[` + strings.Repeat("1,", 4999) + `1]},"s":"` + strings.Repeat("x", 50_000) + `"}`
	for expression, limited := range map[string]bool{
		"2 in payload.a": true, "payload.a == payload.o.a": true, `payload.s contains "y"`: true, "max(payload.a)": true,
		"len(payload.s)": true, "(1..5000)[0]": true, "payload.o[payload.s]": true,
		"len(payload.a)": false, "payload.a[index]": false, "payload.a != nil": false, `"a" in payload.o`: false,
		"uintBE(bytes, index, 1)": false, "index in 1..1000000": false, "any(payload.a, # == 1)": false,
	} {
		spec := Spec{Each: "payload.a", Columns: []Column{{"v", expression}}}
		got := withStoppedClock(t, func() string { return evaluate(spec, payload) })
		if strings.Contains(got, "limit of one million") != limited || !limited && strings.Contains(got, "error") {
			t.Errorf("%s: got %.100s", expression, got)
		}
	}
}

func TestColumnSearchesThePayloadOnce(t *testing.T) {
	p, _ := Compile(Spec{Columns: []Column{{"site", "payload.site"}}})
	var e Evaluator
	e.begin(p, &Input{Payload: []byte(`{"site":"north"}`)})
	for range 2 {
		if v, err := e.runColumn(p.columns[0]); v != "north" {
			t.Fatal(v, err)
		}
		e.text = "{}" // a second search would find nothing
	}
}

func TestRepeatedNamesAreRejected(t *testing.T) {
	for _, c := range [][2]string{
		{"payload.a", `{"a":1,"a":2}`},
		{"payload.a == 1", `{"a":1,"\u0061":2}`},
		{"payload.a ?? 1", `{"a":null,"a":2}`},
		{"payload.a.b", `{"a":{},"a":{"b":2}}`},
		{"payload.a[0].b", `{"a":[{"b":1,"b":2}]}`},
		{"payload[levels[1]]", `{"plug":1,"plug":2}`},
		{"map(payload, .b)", `[{"b":1,"b":2}]`},
		{"fromJSON(text).a", `{"a":1,"a":2}`},
	} {
		if got := evaluateColumn(c[0], c[1]); !strings.Contains(got, "more than one field named") {
			t.Errorf("%s on %s: got %s", c[0], c[1], got)
		}
	}
	if got := evaluateColumn("payload.a", `{"b":1,"a":3,"b":{"a":1,"a":2}}`); got != "3" {
		t.Errorf("got %s for a name that is not repeated", got)
	}
}

func TestParseTimeReadsISO8601(t *testing.T) {
	for want, forms := range map[string][]string{
		`"2007-11-03T13:18:05Z"`: {
			"20071103T131805Z", "20071103T141805+01", "20071103T141805", "2007-11-03t13:18:05z", "2007-307T13:18:05Z", "2007307T131805Z",
			"2007-W44-6T13:18:05Z", "2007W446T131805Z", "2007-11-03 18:48:05 +0530", "2007-11-03T08:18:05−05:00", "2007-11-03T14:18:05+01:00[Europe/Paris]",
		},
		`"2007-11-03T13:18:05.123456789Z"`: {"20071103T131805,1234567891Z"},
		`"2007-11-03T13:30:00Z"`:           {"2007-11-03T13:30Z", "20071103T1430", "2007-11-03T13.5Z", "2007-11-03T13:29:60Z"},
		`"2007-11-03T23:00:00Z"`:           {"2007-11-04", "2007-11-03T24:00:00", "2007-11-03T23Z"},
		`"2008-12-29T00:00:00Z"`:           {"2009-W01-1T00Z"},
		"not a valid time": {
			"2007-02-29T00:00Z", "2007-13-01", "2007-366", "2007-W53-1", "2007-11-03T24:01Z", "2007-11-03T25Z", "2007-11-03T13:60Z", "1612881528", "",
		},
	} {
		for _, form := range forms {
			if got := evaluateColumn(`parseTime(text, "Europe/Berlin")`, form); !strings.Contains(got, want) {
				t.Errorf("%s: got %s, want %s", form, got, want)
			}
		}
	}
}

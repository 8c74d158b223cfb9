package main

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestReportShowsFailuresAndSkips(t *testing.T) {
	const a, b = module + "a", module + "b"
	var in, out strings.Builder
	for _, e := range []event{
		{"build-output", "", "", "c.go:1: syntax error\n"},
		{"output", a, "TestPass", "    a_test.go:1: hidden\n"},
		{"pass", a, "TestPass", ""},
		{"output", a, "TestY", "    a_test.go:2: starting\n"},
		{"output", a, "TestY", "    a_test.go:3: nginx is not installed\n"},
		{"output", a, "TestY", "--- SKIP: TestY (0.00s)\n"},
		{"skip", a, "TestY", ""},
		{"output", a, "TestX", "    a_test.go:4: nginx is not installed\n"},
		{"skip", a, "TestX", ""},
		{"output", a, "", "PASS\n"},
		{"output", a, "", "ok  a (cached)\n"},
		{"pass", a, "", ""},
		{"output", b, "TestPass", "    b_test.go:1: hidden\n"},
		{"pass", b, "TestPass", ""},
		{"output", b, "TestFail", "=== RUN   TestFail\n"},
		{"output", b, "TestFail", "    b_test.go:2: wrong\n"},
		{"fail", b, "TestFail", ""},
		{"output", b, "TestHang", "panic: test timed out\n"},
		{"output", b, "", "FAIL b\n"},
		{"fail", b, "", ""},
	} {
		if err := json.NewEncoder(&in).Encode(e); err != nil {
			t.Fatal(err)
		}
	}
	if err := writeReport(&out, strings.NewReader(in.String()+"not JSON\n")); err != nil {
		t.Fatal(err)
	}
	const want = "c.go:1: syntax error\nok  a (cached)\n    b_test.go:2: wrong\npanic: test timed out\nFAIL b\nnot JSON\n" +
		"\nSkipped tests (run `make deps` to see how to install missing programs):\n" +
		"  a: nginx is not installed [TestX and 1 more]\n"
	if out.String() != want {
		t.Errorf("got:\n%s\nwant:\n%s", &out, want)
	}
}

package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const committedResults = "../../../docs/benchmarks/results"

// The published figures are those of the committed results.
func TestPagesMatchResults(t *testing.T) {
	sections, err := formatSections(committedResults)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"../../../README.md", "../../../docs/benchmarks/README.md"} {
		page, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if want, err := replaceSections(page, sections); err != nil || !bytes.Equal(page, want) {
			t.Errorf("%s differs from the results (error: %v); run make docs", path, err)
		}
	}
}

func TestResultsOfTwoCommitsAreRefused(t *testing.T) {
	dir := t.TempDir()
	for i, commit := range []string{"aaaa", "bbbb"} {
		text := `{"runs": [{"versions": {"millrace": "` + commit + `"}}]}`
		if err := os.WriteFile(filepath.Join(dir, suiteNames[i]+".json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := formatSections(dir); err == nil || !strings.Contains(err.Error(), "from commit bbbb") {
		t.Errorf("got %v", err)
	}
}

func TestFormatNumber(t *testing.T) {
	for v, want := range map[float64]string{0.364: "0.36", 7.031: "7.03", 28.64: "28.6", 331.4: "331", 999.7: "1,000", 1_943_210: "1,940,000"} {
		if got := formatNumber(v); got != want {
			t.Errorf("%g: got %s, want %s", v, got, want)
		}
	}
}

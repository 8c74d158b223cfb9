package main

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
)

// findAll returns the submatches of a pattern in a reference page, joined by spaces.
func findAll(t *testing.T, page, pattern string) (names []string) {
	text, err := os.ReadFile("../../../docs/reference/" + page)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
		names = append(names, strings.Join(m[1:], " "))
	}
	if len(names) == 0 {
		t.Fatalf("%s has no match for %s", page, pattern)
	}
	return names
}

func TestEveryOperationIsMeasuredOrOmitted(t *testing.T) {
	names := findAll(t, "admin-api.md", "(?m)^\\| `([A-Z]+) /api/v1/([^`]+)`")
	commands := findAll(t, "cli.md", "(?m)^###? (millrace .+)$")
	for _, name := range commands {
		if !slices.ContainsFunc(commands, func(other string) bool { return strings.HasPrefix(other, name+" ") }) {
			names = append(names, name)
		}
	}
	for method := range reflect.TypeFor[*millrace.Node]().Methods() {
		names = append(names, "go "+method.Name)
	}
	lines, omitted := readOperations()
	for _, name := range names {
		step := regexp.MustCompile(`(^|[;?] )` + regexp.MustCompile(`\{\w+}`).ReplaceAllString(name, `[^/ ?]+`) + `($|[ ?])`)
		if !slices.ContainsFunc(lines, step.MatchString) && !slices.Contains(omitted, name) {
			t.Errorf("add %s to operations.txt", name)
		}
	}
}

func TestOnlyCostBeyondTheResultIsFlagged(t *testing.T) {
	before := cost{cpu: time.Millisecond, bytes: 100}
	for after, want := range map[cost]bool{
		{cpu: 10 * time.Millisecond, bytes: 100}:  true,
		{cpu: 10 * time.Millisecond, bytes: 1000}: false,
		{cpu: 2 * time.Millisecond}:               false,
	} {
		if got := after.outgrows(before); got != want {
			t.Errorf("%+v: %v, want %v", after, got, want)
		}
	}
}

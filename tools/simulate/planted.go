package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// plantedFault is one mistake in the real code: in a file, wrong stands for right.
type plantedFault struct{ name, file, right, wrong string }

const routing, cluster = "internal/broker/routing/", "internal/cluster/"

// Each takes away one thing that a promise of docs/clustering.md rests on.
var plantedFaults = []plantedFault{
	{"a message that has waited is never answered", routing + "waitingmessages.go",
		"l.to.Done(0, err)", ""},
	{"a node that was away is not sent what is retained", routing + "retained.go",
		"go n.complete(s, differ)", "go n.complete(s, differ[:0])"},
	{"a node that has moved is not looked for", cluster + "rediscover.go",
		"range m.unreachable(round)", "range m.unreachable(round)[:0]"},
	{"a group whose members have no owner counts as empty", routing + "sharedsubscription.go",
		"for _, g := range w.kept.Groups {\n\t\tif with", "for _, g := range w.kept.Groups[:0] {\n\t\tif with"},
	{"nothing is held for a node while its link is away", routing + "resendbuffer.go",
		"add(one outgoingMessage) {", "add(one outgoingMessage) { one.end(nil); return"},
	{"a node that was taken for dead keeps its clients", routing + "nodefailure.go",
		"n.b.Part(last)", ""},
	{"there are no detours", cluster + "relayvianode.go",
		"range p.others() {", "range p.others()[:0] {"},
}

// plantedSeeds is how many seeds may pass before a planted fault counts as missed.
const plantedSeeds = 1000

// source gives the file with the fault in it. root is that of the repository.
func (f plantedFault) source(root string) (string, error) {
	text, err := os.ReadFile(filepath.Join(root, f.file))
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(text), f.right); n != 1 {
		return "", fmt.Errorf("%s has %q %d times, not once: find %q another place in tools/simulate/planted.go", f.file, f.right, n, f.name)
	}
	return strings.Replace(string(text), f.right, f.wrong, 1), nil
}

// overlay writes what go build's -overlay needs into dir, so that the repository stays as it is.
func (f plantedFault) overlay(dir string) (string, error) {
	text, err := f.source(".")
	if err != nil {
		return "", err
	}
	source, list := filepath.Join(dir, "planted.go"), filepath.Join(dir, "overlay.json")
	replace, err := json.Marshal(map[string]any{"Replace": map[string]string{f.file: source}})
	return list, errors.Join(err, os.WriteFile(source, []byte(text), 0o644), os.WriteFile(list, replace, 0o644))
}

// findPlanted plants one fault at a time, and prints a table of how soon each is found. It fails if
// one is missed.
func findPlanted(dir string, first uint64) (missed error) {
	fmt.Println("| planted | found by seed number | as |\n| --- | --- | --- |")
	for _, f := range plantedFaults {
		overlay, err := f.overlay(dir)
		if err != nil {
			return err
		}
		program, err := build(dir, "-overlay", overlay, "-vet", "off")
		if err != nil {
			return err
		}
		out, err := runSeeds(program, first, plantedSeeds, 0, "-test.failfast")
		ran := outcomes(out)
		if len(ran) == 0 || len(ran[len(ran)-1].rules) == 0 {
			missed = errors.Join(missed, fmt.Errorf("%q broke no promise in %d seeds: %v\n%s", f.name, len(ran), err, lastWords(out)))
			continue
		}
		fmt.Printf("| %s | %d | `%s` |\n", f.name, len(ran), strings.Join(ran[len(ran)-1].rules, "`, `"))
	}
	return missed
}

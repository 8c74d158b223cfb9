package users

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// A table combines the password file, the users from the API and later changes to those.
func TestTableEqualsMap(t *testing.T) {
	r, hash := rand.New(rand.NewPCG(3, 4)), HashSecret([]byte("x"))
	for round := range 300 {
		want := map[string]string{} // the group, by name
		var texts [3]strings.Builder
		for i := range 30 {
			for source, group := range []string{"api", "file"} {
				if name := fmt.Sprint("u", i); r.IntN(3) == 0 {
					fmt.Fprintf(&texts[source], " %s : %s:%s\r\n# comment\n", name, hash, group)
					want[name] = group
				}
			}
		}
		for range r.IntN(20) {
			name, isRemoval := fmt.Sprint("u", r.IntN(35)), r.IntN(2) == 0
			if isRemoval {
				fmt.Fprintf(&texts[2], "%s%s\n", removeRecord, name)
			} else {
				fmt.Fprintf(&texts[2], "%s%s:%s:changed\n", setRecord, name, hash)
			}
			if want[name] != "file" {
				want[name] = "changed"
				maps.DeleteFunc(want, func(other, _ string) bool { return isRemoval && other == name })
			}
		}
		input := Input{File: "f", FileText: texts[1].String(), Text: texts[0].String(), Changes: []string{texts[2].String()}}
		if round%2 == 0 { // the changes are records in the text
			input.Text, input.Changes = input.Text+input.Changes[0], nil
		}
		table, err := input.Load(nil)
		if err != nil {
			t.Fatal(err)
		}
		var listed []string
		for u := range table.Copy().Users(Query{After: "u1"}) {
			listed = append(listed, u.Name)
		}
		later := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(name string) bool { return name <= "u1" })
		if !slices.Equal(listed, later) || table.Len() != len(want) {
			t.Fatalf("%d users with %v, want %d with %v", table.Len(), listed, len(want), later)
		}
		for i := range 35 {
			name := fmt.Sprint("u", i)
			u, exists := table.Lookup(name)
			if strings.Join(u.Groups, "") != want[name] || u.IsFromFile != (want[name] == "file") || exists && u.Hash != hash {
				t.Fatalf("user %s is %+v, want the group %q", name, u, want[name])
			}
		}
	}
}

package main

import "testing"

// The source text that each planted fault replaces must occur exactly once. The faults are rarely
// run, so a code change could otherwise break them unnoticed.
func TestPlantedFaultsHaveTheirPlaces(t *testing.T) {
	for _, f := range plantedFaults {
		if _, err := f.source("../.."); err != nil {
			t.Error(err)
		}
	}
	if _, err := plantModelFaults("../.."); err != nil {
		t.Error(err)
	}
}

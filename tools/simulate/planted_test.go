package main

import "testing"

// Code changes more often than anybody plants the faults.
func TestPlantedFaultsHaveTheirPlaces(t *testing.T) {
	for _, f := range plantedFaults {
		if _, err := f.source("../.."); err != nil {
			t.Error(err)
		}
	}
}

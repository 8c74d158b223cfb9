package config

import (
	"reflect"
	"testing"
)

// A configuration with a thousand queues lists the fields of each many times.
func TestListingFieldsAllocatesOnlyTheList(t *testing.T) {
	queue := reflect.ValueOf(new(Queue)).Elem()
	if n := testing.AllocsPerRun(10, func() { fields(queue) }); n > 1 {
		t.Errorf("got %.0f allocations", n)
	}
}

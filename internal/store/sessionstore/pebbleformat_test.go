package sessionstore

import "testing"

func TestPebbleFormatIsThatOfDataFormat12(t *testing.T) {
	if got := new(StoreOptions).pebbleOptions().FormatMajorVersion; got != 24 {
		t.Errorf("the format is %d; changing it needs a new data format", got)
	}
}

package bench

import (
	"slices"
	"testing"
)

func TestParseTargetAcceptsListOfURLs(t *testing.T) {
	for _, list := range []string{"mqtts://a,mqtts://b", "mqtts://a, b:8883", "wss://a:8883/mqtt,wss://b:8883/mqtt"} {
		target, err := ParseTarget(list)
		if err != nil || target.Host != "a:8883" || !slices.Equal(target.OtherHosts, []string{"b:8883"}) {
			t.Errorf("ParseTarget(%q) = %q, %q, %v; want a:8883 and b:8883", list, target.Host, target.OtherHosts, err)
		}
	}
	if _, err := ParseTarget("mqtts://a,mqtt://b"); err == nil {
		t.Error("ParseTarget accepted nodes with different schemes")
	}
}

package message

import "testing"

func TestReserved(t *testing.T) {
	for topic, want := range map[string]bool{
		"": false, "a": false, "a/$SYS": false, "$": false, "$/a": false, "$aws/things/x/shadow": false, "$iothub/twin/res/200": false, "$SYSTEM": false, "$sys/a": false,
		"$SYS": true, "$SYS/a": true, "$share/g/a": true, "$queue/a": true, "$stream/a": true, "$CONTROL/dynamic-security/v1": true,
	} {
		if got := Reserved([]byte(topic)); got != want {
			t.Errorf("Reserved(%q) = %v", topic, got)
		}
	}
}

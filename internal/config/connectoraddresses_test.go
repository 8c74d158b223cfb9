package config

import "testing"

func TestConnectorAddressesAreValidated(t *testing.T) {
	for url, valid := range map[URL]bool{
		"mqtt://a:1,b,[::1]:2": true, "wss://a, b/mqtt": true, "https://a:1,b:2/?q=a b,c": true,
		"mqtt://a,": false, "mqtt://a,b:x": false, "mqtt://a,mqtt://b": false, "http://a/x,http://b/x": false,
		"http://a/?q=100%": false, "http://a/?topic=a/#": false, "http://a/?q=\r\n": false,
	} {
		all, c := Default(), DefaultConnector()
		c.URL, c.Out = url, []string{"#"}
		all.Connectors = map[string]Connector{"c": c}
		if err := all.Validate(); (err == nil) != valid {
			t.Errorf("%q: got %v", string(url), err)
		}
	}
}

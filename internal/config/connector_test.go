package config

import (
	"strings"
	"testing"
)

// What is wrong with a connector is said with its line, and with what to write.
func TestConnectorRefusals(t *testing.T) {
	for text, want := range map[string]string{
		"url: mqqts://b\n    out: ['#']":                                   "millrace.yaml:3: connectors.cloud.url: mqqts is no kind of connector; nearest: mqtts",
		"out: ['#']":                                                       "connectors.cloud.url: no value: write where messages go, like mqtts://broker.example.com",
		"url: mqtt://b":                                                    "connectors.cloud.out: no value, nor has in one",
		"url: mqtt://b\n    out: ['a/+ -> b/#']":                           `millrace.yaml:4: connectors.cloud.out: "a/+ -> b/#": the same wildcards must stand on both sides`,
		"url: mqtt://b\n    out: ['a/#/b']":                                `connectors.cloud.out: "a/#/b": in a/#/b # is not the last level`,
		"url: mqtt://b\n    out: ['$SYS/#']":                               "what begins with $ is this broker's own, and stays here, but for queues: $queue/NAME",
		"url: mqtt://b\n    out: ['$queue/a b']":                           "a queue's name is 1 to 128 of",
		"url: mqtt://b\n    out: ['$queue/a -> a']":                        `write $queue/a/# -> a/#`,
		"url: mqtt://b\n    in: ['$SYS/#']":                                `millrace.yaml:4: connectors.cloud.in: "$SYS/#": what begins with $ is the broker's own: write FILTER -> TOPIC with another topic`,
		"url: mqtt://b\n    in: ['$share/g/a']":                            "a connector receives alone: leave out $share and the group",
		"url: mqtt://me:secret@b\n    out: ['#']":                          "it has a user or a password: those belong into username and password_file",
		"url: kafka://b\n    out: ['#']":                                   "a topic of Kafka is missing: write FILTER -> TOPIC",
		"url: https://b\n    in: [a]":                                      "connectors.cloud.in: only for other brokers and Kafka",
		"url: kafka://b\n    in: [a]\n    exactly_once: true":              "millrace.yaml:5: connectors.cloud.exactly_once: what comes in from Kafka may come twice: give in a connector of its own",
		"url: kafka://b\n    in: [a/b]":                                    "a topic of Kafka is missing: write KAFKAS-TOPIC -> TOPIC",
		"url: kafka://b\n    out: ['# -> a']\n    in: [a -> b]":            "would come in and go out for ever: take another topic of Kafka",
		"url: mqtt://b\n    out: ['#']\n    tls: {ca: x}":                  "millrace.yaml:5: connectors.cloud.tls: only for mqtts, wss, https and kafkas, not for mqtt",
		"url: mqtt://b\n    out: ['#']\n    password_file: x":              "connectors.cloud.username: no value, and there is a password_file",
		"url: mqtt://b\n    out: ['#']\n    pasword_file: x":               "millrace.yaml:5: connectors.cloud.pasword_file: no such setting; nearest: password_file",
		"url: mqtt://b\n    out: ['#']\n    max_bytes: 1":                  "millrace.yaml:5: connectors.cloud.max_bytes: 1 is out of range",
		"url: mqtt://b\n    out: [a/#]\n    in: [a/b]\n    version: 3.1.1": `"a/#" sends would come in and go out again for ever`,
	} {
		_, err := Load(Source{File: file(t, "connectors:\n  cloud:\n    "+text+"\n")})
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "millrace.yaml:") || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s\ngives %v\nnot   %s", text, err, want)
		}
	}
}

// Topics go round where what is sent comes in as something that is sent.
func TestGoesRound(t *testing.T) {
	for _, c := range []struct {
		out, in, want string
	}{
		{"#", "cmd/#", "#"},
		{"a/b", "a/+", "a/b"},
		{"a/#", "a", "a/#"},
		{"# -> home7/#", "home7/cmd/# -> cmd/#", "# -> home7/#"},
		{"# -> home7/#", "cmd/#", ""},
		{"a/#", "b/#", ""},
		{"a -> b", "b -> c", ""},
		{"a/b", "a/b/c", ""},
	} {
		k := Connector{Out: []string{c.out}, In: []string{c.in}}
		if got := k.GoesRound(); got != c.want {
			t.Errorf("out %s, in %s: %q goes round, not %q", c.out, c.in, got, c.want)
		}
	}
}

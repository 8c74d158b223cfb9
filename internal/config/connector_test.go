package config

import (
	"strings"
	"testing"
)

// An invalid connector setting produces one error, with its line and the fix.
func TestLoadRejectsInvalidConnectors(t *testing.T) {
	for text, want := range map[string]string{
		"url: mqqts://b\n    out: ['#']":                                   "millrace.yaml:3: connectors.cloud.url: mqqts is not a supported URL scheme; closest match: mqtts",
		"out: ['#']":                                                       "connectors.cloud.url: missing value; set the remote URL, such as mqtts://broker.example.com",
		"url: mqtt://b":                                                    "connectors.cloud.out: the connector has no routes",
		"url: mqtt://b\n    out: ['a/+ -> b/#']":                           `millrace.yaml:4: connectors.cloud.out: "a/+ -> b/#": the source filter and the destination topic must have the same wildcards in the same order`,
		"url: mqtt://b\n    out: ['a/#/b']":                                `connectors.cloud.out: "a/#/b": invalid filter a/#/b: # must be the last level`,
		"url: mqtt://b\n    out: ['$SYS/#']":                               "reserved topics such as $SYS cannot be forwarded; the only exception is a durable queue ($queue/NAME)",
		"url: mqtt://b\n    out: ['$queue/a b']":                           "a queue name must be 1 to 128 characters from",
		"url: mqtt://b\n    out: ['$queue/a -> a']":                        `use $queue/a/# -> a/#`,
		"url: mqtt://b\n    in: ['$SYS/#']":                                `millrace.yaml:4: connectors.cloud.in: "$SYS/#": a connector cannot publish to reserved topics such as $SYS; use FILTER -> TOPIC to map the messages to another topic`,
		"url: mqtt://b\n    in: ['$share/g/a']":                            "connectors do not support shared subscriptions; remove $share/GROUP/ from the filter",
		"url: mqtt://me:secret@b\n    out: ['#']":                          "the URL must not contain credentials; use the 'username' and 'password_file' settings",
		"url: kafka://b\n    out: ['#']":                                   "missing or invalid Kafka topic; use FILTER -> KAFKA-TOPIC",
		"url: https://b\n    in: [a]":                                      "connectors.cloud.in: applies only to MQTT bridges and Kafka connectors",
		"url: kafka://b\n    in: [a]\n    exactly_once: true":              "millrace.yaml:5: connectors.cloud.exactly_once: not supported for messages read from Kafka; move the `in` routes to a separate connector",
		"url: mqtt://b\n    out: ['#']\n    batch: 5":                      "millrace.yaml:5: connectors.cloud.batch: applies only to webhooks",
		"url: http://b\n    out: ['#']\n    headers: {'a b': c}":           "millrace.yaml:5: connectors.cloud.headers: each header needs a valid name and a value",
		"url: mqtt://b\n    out: ['#']\n    status_topic: $SYS/a":          "connectors.cloud.status_topic: must be a topic without wildcards",
		"url: kafka://b\n    in: [a/b]":                                    "missing or invalid Kafka topic; use KAFKA-TOPIC -> MQTT-TOPIC",
		"url: kafka://b\n    out: ['# -> a']\n    in: [a -> b]":            "so messages would loop forever; use a different Kafka topic",
		"url: mqtt://b\n    out: ['#']\n    tls: {ca: x}":                  "millrace.yaml:5: connectors.cloud.tls: applies only to mqtts, wss, https, kafkas and postgres URLs, not to mqtt",
		"url: mqtt://b\n    out: ['#']\n    password_file: x":              "connectors.cloud.username: missing value; password_file requires a username",
		"url: mqtt://b\n    out: ['#']\n    pasword_file: x":               "millrace.yaml:5: connectors.cloud.pasword_file: unknown setting; closest match: password_file",
		"url: mqtt://b\n    out: ['#']\n    max_bytes: 1":                  "millrace.yaml:5: connectors.cloud.max_bytes: 1 is out of range",
		"url: mqtt://b\n    out: [a/#]\n    in: [a/b]\n    version: 3.1.1": `messages sent by "a/#" would come back and loop forever`,
	} {
		_, err := Load(Source{File: file(t, "connectors:\n  cloud:\n    "+text+"\n")})
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "millrace.yaml:") || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s\ngives %v\nnot   %s", text, err, want)
		}
	}
}

// An outbound route loops if its messages come back through an inbound route on a topic that is
// forwarded again.
func TestLoopingRoute(t *testing.T) {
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
		if got := k.LoopingRoute(); got != c.want {
			t.Errorf("out %s, in %s: %q goes round, not %q", c.out, c.in, got, c.want)
		}
	}
}

package config

import (
	"strings"
	"testing"
)

func TestLoadChecksLocalAndSparkplugRoutes(t *testing.T) {
	const metrics = "{from: 'spBv1.0/#', to: m, each: metrics}"
	for text, want := range map[string]string{
		"a: {url: 'local://', out: ['a/+ -> b/+', 'b/+ -> c', 'a -> $aws/a']}":                                               "",
		"a: {url: 'local://', out: ['$tenants/+/a/# -> $tenants/+/b/#', 'x -> $tenants/t/x']}":                               "",
		"a: {url: 'local://', out: [{from: '#', to: alarms, where: payload.on}]}":                                            "",
		"a: {url: 'local://here', out: ['a -> b']}":                                                                          "write url: local://",
		"a: {url: 'local://', out: [a]}":                                                                                     "a destination other than its source",
		"a: {url: 'local://', out: ['a/+/# -> b/#']}":                                                                        "no wildcards, or the same wildcards",
		"a: {url: 'local://', out: ['a -> $events/x']}":                                                                      "only the broker can publish to $events",
		"a: {url: 'local://', out: ['a -> $queue/q']}":                                                                       "'capture' setting",
		"a: {url: 'local://', out: [{from: a, to: b, where: payload, else: $SYS/x}]}":                                        "else: only the broker can publish to $SYS",
		"a: {url: 'local://', out: ['$tenants/t/+/x -> $tenants/+/x']}":                                                      "could choose the destination's tenant",
		"a: {url: 'mqtt://far', in: ['sites/+/# -> $tenants/+/#']}":                                                          "could choose the destination's tenant",
		"a: {url: 'kafka://far', in: ['commands -> $tenants/%{key}/x']}":                                                     "cannot choose the tenant",
		"a: {url: 'local://', out: ['a/# -> $tenants-sys/#']}":                                                               "could choose the destination's tenant",
		"a: {url: 'local://', out: [{from: a, to: b, else: c}]}":                                                             "no message can fail this route",
		"a: {url: 'mqtt://b', out: [{from: a, where: payload, else: c}]}":                                                    "applies only to local routes",
		"a: {url: 'local://', out: [{from: a, to: b, where: payload, else: c}, {from: a, to: d}]}":                           "never applies",
		"a: {url: 'local://', out: ['# -> copy/#']}":                                                                         "loop: x -> copy/x -> copy/copy/x",
		"a: {url: 'local://', out: ['a/+ -> b/+']}\n  b: {url: 'local://', out: ['b/# -> a/#']}":                             "loop: a/x -> b/x -> a/x -> b/x",
		"a: {url: 'local://', out: ['a -> b']}\n  b: {url: 'mqtt://b', version: 3.1.1, out: ['b -> r'], in: ['r -> a']}":     "loop: a -> b -> a -> b",
		"a: {url: 'local://', overflow: reject, out: ['a -> b', 'b -> c']}":                                                  "could never drain",
		"a: {url: 'local://', overflow: reject, out: ['a -> b']}\n  b: {url: 'local://', overflow: reject, out: ['b -> c']}": "",

		"a: {url: 'postgres://db/iot', partitions: 2, partition_key: 'level:4', out: [" + metrics + "]}":  "",
		"a: {url: 'postgres://db/iot', partitions: 2, out: [" + metrics + "]}":                            "set 'partition_key: level:4'",
		"a: {url: 'postgres://db/iot', partitions: 2, out: [{from: '$tenants/#', to: m, each: metrics}]}": "set 'partition_key: level:6'",
		"a: {url: 'postgres://db/iot', overflow: reject, out: [" + metrics + "]}":                         "use auto or drop_oldest",
		"a: {url: 'postgres://db/iot', out: [{from: $queue/q, to: m, each: metrics}]}":                    "must match topics under spBv1.0/",
	} {
		_, err := Load(Source{File: file(t, "connectors:\n  "+text+"\n")})
		if (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n")) {
			t.Errorf("%s\ngives %v\nwant  %s", text, err, want)
		}
	}
}

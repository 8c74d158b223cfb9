package rules

import "testing"

func TestFindExposure(t *testing.T) {
	const worker = "{users: worker, allow: subscribe, queues: jobs}, "
	for rules, want := range map[string]string{
		worker + "{users: hr, allow: all}":                                                                         "the user worker",
		worker + "{allow: subscribe, topics: salaries/anna}":                                                       "the user worker",
		worker + "{allow: subscribe, topics: salaries/#}":                                                          "",
		"{users: worker, allow: subscribe, queues: other}":                                                         "",
		"{users: worker, allow: publish, queues: jobs}":                                                            "",
		"{allow: all, topics: '#', queues: jobs}":                                                                  "",
		"{users: bob, deny: subscribe, topics: salaries/boss}, {allow: all, topics: '#', queues: jobs}":            "the user bob",
		"{deny: subscribe, queues: jobs}, " + worker:                                                               "",
		"{allow: subscribe, topics: $queue/jobs/salaries/anna}":                                                    "consumers",
		"{anonymous: true, allow: subscribe, queues: j*}":                                                          "anonymous clients",
		"{groups: hr, allow: all}, {groups: [hr, it], allow: subscribe, queues: jobs, consumer_groups: billing}":   "the group it",
		"{groups: interns, deny: all, topics: salaries/#}, {groups: staff, allow: all, topics: '#', queues: jobs}": "the group staff",
	} {
		set, err := ParseYAML([]byte("rules: ["+rules+"]"), "rules.yaml")
		if err != nil {
			t.Fatal(err)
		}
		if got := set.FindExposure("", "jobs", "salaries/#"); got != want {
			t.Errorf("%s: got %q, want %q", rules, got, want)
		}
	}
}

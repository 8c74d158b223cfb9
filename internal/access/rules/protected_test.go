package rules

import "testing"

func TestProtectedNamesNeedARuleThatNamesThem(t *testing.T) {
	const dynsec = `{"defaultACLAccess": {"publishClientReceive": true, "subscribe": true}, "clients": [{"username": "anna", "roles": [{"rolename": "r"}]}],
		"roles": [{"rolename": "r", "acls": [{"acltype": "subscribePattern", "topic": "$presence/#", "allow": true}]}]}`
	for _, c := range []struct {
		parse            func([]byte, string) (*Set, error)
		text, id, filter string
		want             bool
	}{
		{ParseYAML, "rules: [{allow: all}]", "x", "$SYS/#", true},
		{ParseYAML, "rules: [{allow: all}]", "x", "$aws/#", true},
		{ParseYAML, "rules: [{allow: all}]", "x", "$events/#", false},
		{ParseYAML, "rules: [{allow: all}]", "x", "$presence/+", false},
		{ParseYAML, "rules: [{allow: all}]", "x", "$queue/jobs/#", false},
		{ParseYAML, "rules: [{allow: all}]", "x", "$tenants/#", false},
		{ParseYAML, "rules: [{allow: all, topics: $events/#}]", "x", "$events/#", true},
		{ParseYAML, "rules: [{deny: all}, {allow: all, topics: $events/#}]", "x", "$events/#", false},
		{ParseYAML, "rules: [{allow: all, queues: '*'}]", "x", "$queue/jobs/#", true},
		{ParseYAML, "rules: [{allow: all, queues: ['*', connector.public]}]", "x", "$queue/connector.cloud/#", false},
		{ParseYAML, "rules: [{allow: all, queues: 'connector.*'}]", "x", "$queue/connector.cloud/#", true},
		{ParseYAML, "rules: [{allow: all, topics: '$queue/%c/#'}]", "connector.cloud", "$queue/connector.cloud/#", false},
		{ParseACL, "pattern read %c/#", "site/1", "site/1/#", true},
		{ParseACL, "pattern read %c/#", "$tenants-sys/acme", "$tenants-sys/acme/#", false},
		{ParseACL, "pattern read %c/#", "$SYS/broker", "$SYS/broker/#", false},
		{ParseACL, "pattern read $queue/%c/#", "connector.cloud/a", "$queue/connector.cloud/a/#", false},
		{ParseACL, "pattern read $events/#", "x", "$events/#", true},
		{ParseDynamicSecurity, dynsec, "x", "a/#", true},
		{ParseDynamicSecurity, dynsec, "x", "$presence/#", true},
		{ParseDynamicSecurity, dynsec, "x", "$events/#", false},
	} {
		set, err := c.parse([]byte(c.text), "file")
		if err != nil {
			t.Fatal(err)
		}
		client := set.For(&Client{ID: c.id, User: "anna"})
		verdict, whole := client.Subscribe(c.filter, 1)
		receives := verdict.Allowed && client.Receive([]byte(c.filter[:len(c.filter)-1]+"x")).Allowed
		if whole != c.want || receives != c.want {
			t.Errorf("%s for %s on %s: subscribes %v, receives %v", c.text, c.id, c.filter, whole, receives)
		}
	}
}

func TestMayBecomeStructure(t *testing.T) {
	for value, want := range map[string]bool{
		"+": true, "a/#": true, "+@example.com": true, "$events": true, "$SYS/broker": true, "%c": true, "${clientid}": true,
		"anna+door@example.com": false, "+4915112345": false, "site/7": false, "C++ client": false, "Pump # 2": false, "$aws": false, "": false,
	} {
		if MayBecomeStructure(value) != want {
			t.Errorf("%q: want %v", value, want)
		}
	}
}

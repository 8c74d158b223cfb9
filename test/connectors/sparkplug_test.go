package connectors

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Eclipse Tahu's client publishes through rebirths and a restart of the broker. The connector
// writes some of the data only after later births and after the restart.
func TestSparkplugClientToPostgres(t *testing.T) {
	tier.SkipInGate(t, "restarts a node and a database under a real edge node")
	t.Parallel()
	need.NodeModules(t, "js")
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE metrics (time timestamptz NOT NULL, device text, name text NOT NULL, type text, value int)")
	address := wire.FreeAddress(t)
	settings := farSettings("url="+db.URL(), `out={from: spBv1.0/#, to: metrics, where: 'sparkplug.type endsWith "DATA"', each: metrics,
		columns: {time: item.time, device: sparkplug.device, name: item.name, type: item.type, value: item.number}}`)
	n := &editableNode{t: t, base: []string{"node.data_dir=" + t.TempDir(), "listeners.mqtt.address=" + address, "admin.address=127.0.0.1:0"}}
	t.Cleanup(n.stop)
	n.restart(settings...)
	s := &site{editableNode: n, publisher: n.join("host")}

	ctx, cancel := context.WithTimeout(t.Context(), 2*testTimeout)
	defer cancel()
	edge := exec.CommandContext(ctx, "node", "js/edgenode.js", process.URL(address))
	edge.Stderr = os.Stderr
	commands, _ := edge.StdinPipe()
	output, _ := edge.StdoutPipe()
	if err := edge.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { edge.Wait() })
	lines, births := bufio.NewScanner(output), 0
	awaitBirth := func() {
		t.Helper()
		if births++; !lines.Scan() || lines.Text() != fmt.Sprint("born ", births) {
			t.Fatalf("the edge node printed %q, want birth %d", lines.Text(), births)
		}
	}
	rebirth := func() {
		t.Helper()
		s.publisher.Publish(wire.Publish{Topic: "spBv1.0/plant/NCMD/press", Payload: wire.SparkplugMetric("Node Control/Rebirth", 0, 1), QoS: 1})
		awaitBirth()
	}
	awaitRows := func(count int) {
		t.Helper()
		waitUntil(t, fmt.Sprint("the table has ", count, " rows"), func() bool { return db.Query("SELECT count(*) FROM metrics") == fmt.Sprint(count) })
	}

	awaitBirth()
	rebirth()
	awaitRows(5)
	db.Kill()
	rebirth()
	rebirth()
	// The acknowledgement shows that the earlier messages are on disk too.
	s.publisher.Publish(wire.Publish{Topic: "spBv1.0/STATE/host", Payload: "{}", QoS: 1})
	n.restart(settings...)
	s.publisher = n.join("host")
	awaitBirth()
	rebirth()
	fmt.Fprintln(commands)
	db.Start()
	awaitRows(25)
	s.drain(0)
	expectText(t, db.Query("SELECT device, name, type, string_agg(value::text, ',' ORDER BY value DESC) FROM metrics WHERE time > now() - interval '1 hour' GROUP BY 1, 2, 3 ORDER BY max(value) DESC"),
		"NULL|temperature|Int32|-101,-102,-103,-105,-106", "NULL|pressure|Int32|-201,-202,-203,-205,-206", "NULL|speed|Int32|-301,-302,-303,-305,-306",
		"tank|level|Int32|-401,-402,-403,-405,-406", "tank|flow|Int32|-501,-502,-503,-505,-506")
}

// sparkplugSite is a node whose local route republishes the data of edge nodes as JSON.
type sparkplugSite struct {
	*site
	settings []string
	reader   *wire.Conn
}

const (
	nodeBirth, nodeData     = "spBv1.0/g/NBIRTH/n", "spBv1.0/g/NDATA/n"
	deviceBirth, deviceData = "spBv1.0/g/DBIRTH/n/d", "spBv1.0/g/DDATA/n/d"
	// The route matches no birth certificate. It fails for the value 13.
	namesRoute = `{from: spBv1.0/g/NDATA/#, to: names, each: metrics, columns: {v: 'item.name + "=" + string(item.value == 13 ? int("x") : item.value)'}}`
)

func startSparkplugSite(t *testing.T, out string, more ...string) *sparkplugSite {
	s := &sparkplugSite{settings: append(more, "url=local://", "out="+out)}
	s.site = startSite(t, s.settings...)
	s.rejoin()
	return s
}

func (s *sparkplugSite) rejoin() {
	s.publisher, s.reader = s.join("publisher"), returned(s.t, s.node.Addr("mqtt").String(), "reader")
	s.reader.Write(wire.Subscribe(wire.V5, s.reader.ID(), []wire.Sub{{Filter: "names", Options: 1}}))
	s.reader.Await(wire.SUBACK)
}

func (s *sparkplugSite) born(topic, name string)    { s.publish(topic, wire.SparkplugMetric(name, 1, 0)) }
func (s *sparkplugSite) data(topic string, v int32) { s.publish(topic, wire.SparkplugMetric("", 1, v)) }

func (s *sparkplugSite) expect(values ...string) {
	s.t.Helper()
	for _, v := range values {
		s.reader.Deliver("names", `[{"v":"`+v+`"}]`)
	}
}

func TestSparkplugAliases(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]func(*testing.T){
		"restart": func(t *testing.T) {
			s := startSparkplugSite(t, namesRoute)
			s.born(nodeBirth, "heat")
			s.data(nodeData, -1)
			s.expect("heat=-1")
			s.drain(0)
			s.reader.Ping()
			s.restart(farSettings(s.settings...)...)
			s.rejoin()
			s.data(nodeData, -2)
			s.expect("heat=-2")
		},
		"purged birth": func(t *testing.T) {
			s := startSparkplugSite(t, namesRoute)
			s.born(nodeBirth, "heat")
			s.drain(0)
			s.post("queues/connector.far/pause", struct{}{})
			s.born(nodeBirth, "flow")
			s.post("queues/connector.far/purge", struct{}{})
			s.data(nodeData, 1)
			s.post("queues/connector.far/resume", struct{}{})
			s.expect("flow=1")
		},
		"birth that is not stored": func(t *testing.T) {
			s := startSparkplugSite(t, namesRoute)
			s.born(nodeBirth, "heat")
			s.publisher.Publish(wire.Publish{Topic: nodeBirth, Payload: wire.SparkplugMetric(strings.Repeat("x", queues.MaxMessage), 1, 0)})
			s.data(nodeData, 1)
			s.born(nodeBirth, "flow")
			s.data(nodeData, 2)
			s.expect("flow=2")
			s.drain(1)
		},
		"redrive": func(t *testing.T) {
			s := startSparkplugSite(t, namesRoute)
			s.data(nodeData, 1)
			s.born(nodeBirth, "heat")
			s.data(nodeData, 13)
			s.born(nodeBirth, "flow")
			s.drain(2)
			expectParts(t, s.readReasons(), "alias 1 has no name, because no valid NBIRTH message is known")
			s.post("queues/connector.far.dlq/redrive", struct{}{}) // fails a second time
			s.drain(2)
			s.reload(farSettings("url=local://", "out="+strings.Replace(namesRoute, "13", "14", 1))...)
			s.post("queues/connector.far.dlq/redrive", struct{}{})
			s.data(nodeData, 2)
			s.expect("heat=13", "flow=2")
			s.drain(1)
		},
		"synced retained messages": func(t *testing.T) {
			route := strings.Replace(namesRoute, "g/NDATA/#", `#, where: 'sparkplug.type == "NDATA"'`, 1)
			s := startSparkplugSite(t, route, "retained=false")
			s.publisher.Publish(wire.Publish{Topic: nodeBirth, Payload: wire.SparkplugMetric("heat", 1, 0), QoS: 1, Retain: true})
			s.publisher.Publish(wire.Publish{Topic: nodeData, Payload: wire.SparkplugMetric("", 1, 1), QoS: 1, Retain: true})
			forged := []wire.Prop{wire.User("retain", "sync")}
			s.publisher.Publish(wire.Publish{Topic: nodeBirth, Payload: wire.SparkplugMetric("flow", 1, 0), QoS: 1, Props: forged})
			s.post("connectors/far/sync", struct{}{})
			s.data(nodeData, 2)
			s.expect("heat=1", "flow=2")
			s.drain(1)
			s.post("queues/connector.far.dlq/redrive", struct{}{})
			s.data(nodeData, 3)
			s.expect("flow=3")
		},
		"removed connector": func(t *testing.T) {
			s := startSparkplugSite(t, namesRoute, "paused=true")
			s.born(nodeBirth, "heat")
			s.data(nodeData, 1)
			s.reload()
			s.born(nodeBirth, "flow")
			s.reload(farSettings("url=local://", "out="+namesRoute)...)
			s.data(nodeData, 2)
			s.born(nodeBirth, "speed")
			s.data(nodeData, 3)
			s.expect("heat=1", "speed=3")
			s.drain(1)
		},
		"devices": func(t *testing.T) {
			s := startSparkplugSite(t, strings.Replace(namesRoute, "NDATA", "DDATA", 1), "partitions=4", "partition_key=level:4")
			s.born(nodeBirth, "heat")
			s.born(deviceBirth, "level")
			s.data(deviceData, 1)
			s.born(nodeBirth, "heat")
			s.data(deviceData, 2)
			s.born(deviceBirth, "") // as Node-RED sends it after a rebirth
			s.data(deviceData, 3)
			s.born(deviceBirth, "flow")
			s.data(deviceData, 4)
			s.expect("level=1", "flow=4")
			s.drain(2)
			expectParts(t, s.readReasons(), "no valid DBIRTH message", "the preceding DBIRTH message does not define it")
		},
		"tenants": func(t *testing.T) {
			s := startSparkplugSite(t, `{from: $tenants/+/spBv1.0/+/NDATA/+, to: names, each: all_metrics, columns: {v: 'sparkplug.tenant + ":" + (item.name ?? "?")'}}`)
			s.born(nodeBirth, "outside")
			s.born("$tenants/a/"+nodeBirth, "heat")
			s.born("$tenants/b/"+nodeBirth, "flow")
			for _, tenant := range []string{"a", "b", "c"} {
				s.data("$tenants/"+tenant+"/"+nodeData, 1)
			}
			s.expect("a:heat", "b:flow", "c:?")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}

func TestSparkplugToInflux(t *testing.T) {
	t.Parallel()
	db := database.StartInflux(t)
	s := startSite(t, "url=http://"+db.Addr+"/write?db=iot", "format=influx",
		"out={from: spBv1.0/#, to: plant, each: metrics, tags: {node: sparkplug.node, metric: item.name}, columns: {time: item.time, value: item.number}}")
	s.publish(nodeBirth, "\x08\x01"+wire.SparkplugMetric("heat", 1, 20)+wire.SparkplugMetric("flow", 2, 7))
	s.publish(nodeData, "\x08\x02"+wire.SparkplugMetric("", 1, -5))
	s.drain(0)
	expectText(t, db.Query("SELECT node, metric, value FROM plant WHERE metric = 'heat'"), "1000000|n|heat|20", "2000000|n|heat|-5")
}

func TestSparkplugPreview(t *testing.T) {
	t.Parallel()
	n := &editableNode{t: t, base: []string{"node.data_dir=" + t.TempDir(), "listeners.mqtt.address=127.0.0.1:0", "admin.address=127.0.0.1:0"}}
	t.Cleanup(n.stop)
	n.restart()
	s := &sparkplugSite{site: &site{n, n.join("publisher"), map[string][]string{}}}
	s.data(nodeData, 1)
	s.born(nodeBirth, "heat")
	s.data(nodeData, -2)
	s.born(nodeBirth, "flow")
	var preview adminapi.ConnectorPreview
	if err := json.Unmarshal(s.post("connectors/far/preview", adminapi.PreviewRequest{Scheme: "local", Routes: "- " + namesRoute}), &preview); err != nil {
		t.Fatal(err)
	}
	expectText(t, fmt.Sprint(preview.Routes[0].Rows, len(preview.Routes[0].Errors)), "[{"+nodeData+" [heat=-2] }] 1")
}

package connectors

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// The workload of BenchmarkPostgresWriters.
const (
	benchRate, benchSeconds, benchDevices = 5000, 20, 50

	benchPayload = `{"battery":97,"humidity":48.2,"linkquality":120,"pressure":1013.4,"temperature":21.7,"voltage":2985,` +
		`"last_seen":"2026-03-14T09:30:00.250Z","power_outage_count":3,"n":%d}`
)

// These settings keep Mosquitto and Telegraf from dropping messages during a database outage.
const (
	benchMosquitto = "listener %s 127.0.0.1\nallow_anonymous true\nuser root\nmax_queued_messages 0\nmax_inflight_messages 5000\n"
	benchTelegraf  = `[agent]
omit_hostname = true
flush_interval = "1s"
metric_batch_size = 1000
metric_buffer_limit = 100000
[[inputs.mqtt_consumer]]
servers = ["tcp://%s"]
topics = ["sensors/+"]
qos = 1
client_id = "telegraf"
persistent_session = true
max_undelivered_messages = 5000
data_format = "json"
name_override = "readings"
fieldinclude = ["temperature", "humidity", "battery", "n"]
[[outputs.postgresql]]
connection = %q
`
	benchRoute = "{from: sensors/+, to: readings, columns: {time: time, topic: topic, temperature: payload.temperature, " +
		"humidity: payload.humidity, battery: payload.battery, n: payload.n}}"
)

// BenchmarkPostgresWriters compares the CPU time per row of Millrace with that of Mosquitto and
// Telegraf together, with default settings and with storage.commit_interval. All write the same
// columns. The time of the database is not included.
func BenchmarkPostgresWriters(b *testing.B) {
	telegraf, mosquitto, db := need.OptionalProgram(b, "telegraf"), need.Program(b, "mosquitto"), database.StartPostgres(b)
	db.Query("CREATE TABLE readings (time timestamp, topic text, temperature float8, humidity float8, battery float8, n float8)")
	startWith := func(program, flag, settings string) *os.Process {
		file := b.TempDir() + "/settings.conf"
		c := exec.Command(program, flag, file)
		if err := os.WriteFile(file, []byte(settings), 0o600); err != nil {
			b.Fatal(err)
		} else if err := c.Start(); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() {
			_ = c.Process.Kill()
			_ = c.Wait()
		})
		time.Sleep(time.Second)
		return c.Process
	}
	peer := wire.FreeAddress(b)
	_, port, _ := net.SplitHostPort(peer)
	broker := startWith(mosquitto, "-c", fmt.Sprintf(benchMosquitto, port))
	writer := startWith(telegraf, "--config", fmt.Sprintf(benchTelegraf, peer, db.URL()))
	settings := []string{"connectors.db.url=" + db.URL(), "connectors.db.out=" + benchRoute}
	plain, tuned := process.New(b, "", settings...), process.New(b, "", append(settings, "storage.commit_interval=20ms")...)
	plain.Start()
	tuned.Start()
	sums := map[string]float64{}
	measure := func(name, address string, pids ...int) {
		cost, p99 := measureRowCost(b, db, address, pids...)
		sums[name+"-µs/row"] += cost
		sums[name+"-ack-p99-ms"] += p99.Seconds() * 1000
	}
	for b.Loop() {
		measure("default", plain.Addr, plain.PID())
		measure("commit_interval", tuned.Addr, tuned.PID())
		measure("telegraf", peer, broker.Pid, writer.Pid)
	}
	for name, sum := range sums {
		b.ReportMetric(sum/float64(b.N), name)
	}
}

// measureRowCost publishes the workload at QoS 1, waits for its rows, and returns the CPU time that
// the processes used per row, in microseconds. It also returns the 99th percentile of the time to
// the acknowledgement.
func measureRowCost(b *testing.B, db *database.Postgres, address string, pids ...int) (float64, time.Duration) {
	const total = benchRate * benchSeconds
	sumCPU := func() (d time.Duration) {
		for _, pid := range pids {
			d += brokers.CPUTime(pid)
		}
		return d
	}
	db.Query("TRUNCATE readings")
	var devices []*client.Client
	for range benchDevices {
		c, err := client.Dial(b.Context(), client.Options{URL: process.URL(address), CleanStart: true})
		if err != nil {
			b.Fatal(err)
		}
		defer c.Close()
		devices = append(devices, c)
	}
	latencies := make([]time.Duration, total)
	var acknowledged sync.WaitGroup
	before, began := sumCPU(), time.Now()
	for n := range total {
		time.Sleep(time.Until(began.Add(time.Duration(n) * time.Second / benchRate)))
		p := &mqtt.Publish{Topic: fmt.Appendf(nil, "sensors/%d", n%benchDevices), QoS: 1, Payload: fmt.Appendf(nil, benchPayload, n)}
		sent := time.Now()
		token, err := devices[n%benchDevices].Start(b.Context(), p)
		if err != nil {
			b.Fatal(err)
		}
		acknowledged.Go(func() {
			<-token.Done()
			latencies[n] = time.Since(sent)
		})
	}
	acknowledged.Wait()
	slices.Sort(latencies)
	for end := time.Now().Add(testTimeout); db.Query("SELECT count(*) FROM readings") != strconv.Itoa(total); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(end) {
			b.Fatalf("%s has written %s of %d rows", address, db.Query("SELECT count(*) FROM readings"), total)
		}
	}
	return float64((sumCPU() - before).Microseconds()) / total, latencies[total*99/100]
}

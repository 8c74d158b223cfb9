name: conn-10k
about: "Open MQTT Benchmark Suite: 10,000 clients connect at 100 per second and stay connected"
kind: idle
clients: 10000
connect_rate: 100
keep_alive: 300
duration: 5m
---
name: fanout-1-1k
about: "Open MQTT Benchmark Suite: one publisher sends 1 message/s to 1000 subscribers, QoS 1, 16 B"
kind: flow
publishers: 1
subscribers: 1000
payload: 16
qos: 1
rate: 1
keep_alive: 300
warm_up: 5s
duration: 5m
---
name: p2p-1k
about: "Open MQTT Benchmark Suite: 1000 publisher-subscriber pairs, 1 message/s each, QoS 1, 16 B"
kind: flow
publishers: 1000
subscribers: 1000
payload: 16
qos: 1
rate: 1
keep_alive: 300
warm_up: 5s
duration: 5m
---
name: sharedsub-1k-5
about: "Open MQTT Benchmark Suite: 1000 publishers on separate topics send 1 message/s each to 5 shared subscribers, QoS 1, 16 B"
kind: flow
version: "5"
publishers: 1000
subscribers: 5
members: 5
subscribe: all
payload: 16
qos: 1
rate: 1
keep_alive: 300
warm_up: 5s
duration: 5m
---
name: conn-tcp-1M-5K
about: "Open MQTT Benchmark Suite (enterprise): 1,000,000 clients connect at 5000 per second and stay connected"
kind: idle
clients: 1000000
connect_rate: 5000
keep_alive: 300
duration: 30m
---
name: fanout-5-1000-5-250K
about: "Open MQTT Benchmark Suite (enterprise): 5 publishers send 50 messages/s each to 1000 subscribers of all 5 topics, QoS 1, 16 B"
kind: flow
publishers: 5
subscribers: 1000
subscribe: each
payload: 16
qos: 1
rate: 50
keep_alive: 300
warm_up: 5s
duration: 30m
---
name: p2p-50K-50K-50K-50K
about: "Open MQTT Benchmark Suite (enterprise): 50,000 publisher-subscriber pairs, 1 message/s each, QoS 1, 16 B"
kind: flow
publishers: 50000
subscribers: 50000
payload: 16
qos: 1
rate: 1
connect_rate: 5000
keep_alive: 300
warm_up: 5s
duration: 30m
---
name: sharedsub-50K-500-50K-50K
about: "Open MQTT Benchmark Suite (enterprise): 50,000 publishers on separate topics send to 500 shared subscribers, QoS 1, 16 B"
kind: flow
version: "5"
publishers: 50000
subscribers: 500
members: 500
subscribe: all
payload: 16
qos: 1
rate: 1
connect_rate: 5000
keep_alive: 300
warm_up: 5s
duration: 30m
---
name: mqperf
about: "mqperf: 200 publishers and 200 consumers (8 nodes of 25 threads each) on a durable queue, 100 B; 5 messages in flight approximate its batches of 1 to 10"
kind: queue
version: "5"
publishers: 200
subscribers: 200
members: 200
payload: 100
qos: 1
window: 5
warm_up: 1m
duration: 15m
drain: 10s

import nsq

writer = nsq.Writer(["127.0.0.1:4150"], reconnect_interval=1.0)  # seconds; 15 by default

def publish(topic, body):
    def on_response(_connection, response):
        if isinstance(response, nsq.Error):
            writer.io_loop.call_later(1, publish, topic, body)
    writer.pub(topic, body, on_response)

publish("orders", b"hello")
nsq.run()

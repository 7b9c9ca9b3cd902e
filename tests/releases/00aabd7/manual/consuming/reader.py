import nsq

def handle(message):
    print(message.body)
    return True        # False or an exception requeues it

nsq.Reader("orders", "mail", message_handler=handle,
           nsqd_tcp_addresses=["127.0.0.1:4150"],
           max_tries=0)  # or pynsq drops a message after 5 attempts
nsq.run()

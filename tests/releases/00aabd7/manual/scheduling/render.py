@bruit.worker("reports/render", cron="0 3 * * *", zone="Europe/Berlin")
def render(message):
    print("the nightly report of", message.json()["due"])  # such as 2027-01-02T02:00:00Z

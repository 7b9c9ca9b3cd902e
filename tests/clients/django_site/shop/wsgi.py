import bruit
from django.core.wsgi import get_wsgi_application

application = get_wsgi_application()
# Under --preload, the client has thus been used before the fork.
bruit.Client().declare("orders/shipping")

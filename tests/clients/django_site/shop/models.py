from django.db import models


class Order(models.Model):
    paid = models.BooleanField(default=False)
    mailed = models.BooleanField(default=False)
    shipped = models.BooleanField(default=False)

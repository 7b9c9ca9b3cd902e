from functools import partial

from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

from .models import Order
from .tasks import charge


@transaction.atomic
def order(request: HttpRequest) -> HttpResponse:
    transaction.on_commit(partial(charge.enqueue, Order.objects.create().id))
    return HttpResponse()


urlpatterns = [path("order", order)]
